//! Tests of the manifests that steps name.

use std::os::unix::ffi::OsStrExt as _;

use super::{Folder, SCENARIO};
use crate::scenario::Step;
use crate::scenario::steps::{Action, Manifest, ManifestSource, Removal};

/// The objects of a step without kustomizations.
pub(super) fn objects_of(step: &Step) -> Vec<Manifest> {
    let objects = |source| match source {
        ManifestSource::Objects(objects) => objects,
        ManifestSource::Kustomization(found) => panic!("{found:?}"),
    };
    step.read_manifests().unwrap().into_iter().flat_map(objects).collect()
}

#[test]
fn yaml_merge_keys_are_resolved() {
    let folder = Folder::new(&(SCENARIO.to_owned() + "steps: [{apply: app.yaml}]\n"), None);
    let manifest = "
apiVersion: v1
kind: Service
metadata: {name: web, labels: &common {app: shop, tier: none}}
spec:
  selector: {<<: *common, tier: web}
";
    std::fs::write(folder.path().join("scenarios/app.yaml"), manifest).unwrap();
    let objects = objects_of(&folder.load().unwrap().scenario.steps[0]);
    assert_eq!(objects[0].object["spec"]["selector"], serde_json::json!({"app": "shop", "tier": "web"}));
}

#[test]
fn an_earlier_program_may_write_manifests() {
    let steps = "steps: [{host: make}, {apply: [out, app.yaml]}, {delete: out}, {delete: app.yaml}]\n";
    let folder = Folder::new(&(SCENARIO.to_owned() + steps), None);
    let write = |file: &str, text: &str| std::fs::write(folder.path().join("scenarios").join(file), text).unwrap();
    let steps = folder.load().unwrap().scenario.steps;
    assert_eq!(steps[1].missing_files(), ["out", "app.yaml"]);
    assert!(steps[1].read_manifests().is_err());
    std::fs::create_dir(folder.path().join("scenarios/out")).unwrap();
    write("out/a.yaml", MAP);
    write("app.yaml", &MAP.replace("name: a", "name: b"));
    assert!(steps[1].missing_files().is_empty());
    let manifests = objects_of(&steps[1]);
    let found = manifests.iter().map(|one| (one.place.as_str(), one.folder.as_ref().map(|folder| folder.as_str())));
    assert_eq!(found.collect::<Vec<_>>(), [("out/a.yaml:1", Some("out")), ("app.yaml:1", None)]);
    assert_eq!(steps[2..].iter().map(|step| objects_of(step).len()).collect::<Vec<_>>(), [1, 1]);
    // A failed program leaves an empty file. Mistakes in existing files are still found.
    write("app.yaml", "");
    folder.load().unwrap();
    assert_eq!(steps[3].read_manifests().unwrap_err().to_string(), "no objects found in app.yaml");
    write("app.yaml", "kind: Job\n");
    let refused = folder.refusal();
    assert!(refused.contains("app.yaml:1: expected a Kubernetes object"), "{refused}");
    assert!(refused.contains("; if an earlier step generates this file, delete the old copy"), "{refused}");
}

/// Returns the objects that `apply: k8s` and `delete: k8s` find in these files, or the error.
fn load_objects(files: &[(&[u8], &str)]) -> Result<Vec<serde_json::Value>, String> {
    let folder = Folder::new(&(SCENARIO.to_owned() + "steps: [{apply: k8s}, {delete: k8s}]\n"), None);
    let k8s = folder.path().join("scenarios/k8s");
    std::fs::create_dir(&k8s).unwrap();
    for (name, text) in files {
        std::fs::write(k8s.as_std_path().join(std::ffi::OsStr::from_bytes(name)), text).unwrap();
    }
    let loaded = folder.load().map_err(|error| error.to_string().replace(folder.path().as_str(), "."))?;
    let manifests = objects_of(&loaded.scenario.steps[0]);
    Ok(manifests.into_iter().map(|manifest| manifest.object).collect())
}

const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}";

#[test]
fn manifests_are_all_read_or_refused() {
    assert_eq!(load_objects(&[(b"a.yaml", MAP), (b"old.yaml", "# kind: Pod\n"), (b"z.yml", "")]).unwrap().len(), 1);
    let refused = load_objects(&[(b"a.yaml", MAP), (b"caf\xe9.yaml", MAP)]).unwrap_err();
    assert!(refused.contains("failed to read k8s:") && refused.contains("UTF-8"), "{refused}");
    let pasted = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n\u{a0}\u{a0}name: a\n";
    let refused = load_objects(&[(b"a.yaml", pasted)]).unwrap_err();
    assert!(refused.starts_with("./scenarios/k8s/a.yaml:4:1: a no-break space (U+00A0)"), "{refused}");
    let large = format!("{MAP}\n#{}\n", "x".repeat(9 << 20));
    assert_eq!(load_objects(&[(b"a.yaml", &large)]).unwrap().len(), 1);
    let refused = load_objects(&[(b"a.yaml", &large), (b"b.yaml", &large)]).unwrap_err();
    assert!(refused.contains("the manifests exceed 16777216 bytes in total"), "{refused}");
}

/// `delete` accepts the same folders as `apply`, and objects whose names match other folders.
#[test]
fn delete_distinguishes_folders_from_objects() {
    let load = |steps: &str| {
        let folder = Folder::new(&(SCENARIO.to_owned() + &format!("steps: [{steps}]\n")), None);
        for path in ["k8s", "k8s/app", "k8s/app/base", "deploy/app"] {
            let path = folder.path().join("scenarios").join(path);
            std::fs::create_dir_all(&path).unwrap();
            std::fs::write(path.join("a.yaml"), "{apiVersion: v1, kind: ConfigMap, metadata: {name: app}}").unwrap();
        }
        let last = folder.load().map_err(|error| error.to_string())?.scenario.steps.pop().unwrap();
        let count = last.read_manifests().map_or(0, |_| objects_of(&last).len());
        Ok::<_, String>((last.action, count))
    };
    for (steps, is_folder) in [
        ("{delete: k8s}", true),
        ("{delete: k8s/app}", true),
        ("{delete: ./k8s/app}", true),
        ("{delete: k8s/app/base}", true),
        ("{delete: k8s/app, namespace: shop}", false),
        ("{delete: deploy/app}", false),
        ("{delete: deployments.apps/app}", false),
        ("{delete: deploy/app/}", true),
        ("{apply: ./deploy/app/}, {delete: deploy/app}", true),
        ("{apply: k8s}, {delete: deploy/app}", false),
        ("{delete: certificate/web}", false),
    ] {
        let (last, count) = load(steps).unwrap();
        assert_eq!(matches!(last, Action::Delete(Removal::Manifests(_))), is_folder, "{steps}");
        assert_eq!(count, usize::from(is_folder), "{steps}");
    }
    let refused = load("{delete: pod}").unwrap_err();
    assert!(refused.contains("`delete: pod` must name an object (`pod/NAME`) or a manifest"), "{refused}");
}

/// Loads a scenario with this `k8s/kustomization.yaml`. Returns the files that it reads, or the error.
fn kustomization_files(steps: &str, kustomization: &str) -> Result<String, String> {
    let folder = Folder::new(&format!("{SCENARIO}steps: [{steps}]\n"), None);
    for (file, text) in [
        ("scenarios/k8s/kustomization.yaml", kustomization),
        ("scenarios/k8s/app.env", "A=b"),
        ("scenarios/k8s/plugin.yaml", "{kind: PatchTransformer, path: 'http://127.0.0.1:1/patch.yaml'}"),
        ("scenarios/base/kustomization.yml", "resources: [map.yaml, ../k8s]"),
        ("scenarios/base/map.yaml", MAP),
        ("outside/kustomization.yaml", "resources: []"),
    ] {
        let path = folder.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    std::os::unix::fs::symlink("../../outside", folder.path().join("scenarios/k8s/link")).unwrap();
    let step = folder.load().map_err(|error| error.to_string())?.scenario.steps.pop().unwrap();
    match step.read_manifests().map_err(|error| format!("when it runs: {error}"))?.remove(0) {
        ManifestSource::Kustomization(found) => Ok(found.files.keys().map(|file| format!("{file} ")).collect()),
        ManifestSource::Objects(objects) => Ok(objects[0].place.clone()),
    }
}

#[test]
fn a_kustomization_is_read_with_its_bases() {
    let kustomization = "
resources: [../base]
configMapGenerator: [{name: a, files: [key=app.env], literals: ['URL=http://web']}]
patchesStrategicMerge: ['{kind: ConfigMap, metadata: {name: a}}']
";
    let files = kustomization_files("{apply: k8s}", kustomization).unwrap();
    assert_eq!(files, "base/kustomization.yml base/map.yaml k8s/app.env k8s/kustomization.yaml ");
    let later = kustomization_files("{host: make}, {apply: k8s}", "resources: [made.yaml]").unwrap_err();
    assert!(later.starts_with("when it runs: k8s/kustomization.yaml: failed to read `made.yaml`"), "{later}");
    let own = "{apiVersion: kustomize.config.k8s.io/v1beta1, kind: Kustomization}";
    let named = kustomization_files("{apply: k8s/kustomization.yaml}", own).unwrap_err();
    assert!(named.contains("specify its folder instead of the file"), "{named}");
}

#[test]
fn a_kustomization_of_flux_is_an_object() {
    let flux = "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: a}}";
    assert_eq!(load_objects(&[(b"kustomization.yaml", flux), (b"map.yaml", MAP)]).unwrap().len(), 2);
}

#[test]
fn a_kustomization_may_only_use_files_of_the_scenario() {
    for (kustomization, why) in [
        ("resources: ['http://127.0.0.1:1/app.yaml']", "is remote"),
        ("Resources: ['git@127.0.0.1:app.git']", "is remote"),
        ("components: ['file:///srv/app.git']", "is remote"),
        ("patches: [{path: 'http://127.0.0.1:1/patch.yaml'}]", "is remote"),
        ("secretGenerator: [{files: ['key=http://127.0.0.1:1/key']}]", "is remote"),
        ("transformers: [plugin.yaml]", "is remote"),
        ("generators: ['{kind: SecretGenerator, envs: [\"http://127.0.0.1:1/env\"]}']", "is remote"),
        ("resources: [../../outside]", "is outside the folder"),
        ("resources: [link]", "is outside the folder"),
        ("bases: [/srv]", "is outside the folder"),
        ("resources: [nowhere.yaml]", "failed to read `nowhere.yaml`"),
    ] {
        let refused = kustomization_files("{apply: k8s}", kustomization).unwrap_err();
        assert!(refused.contains(why) && !refused.starts_with("when it runs"), "{kustomization}: {refused}");
    }
}
