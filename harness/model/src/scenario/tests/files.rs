//! Tests of how the files next to a scenario are found and checked.

use super::*;

#[test]
fn files_may_end_in_yml() {
    let scenario = SCENARIO.replace("profile: simple", "profile: net") + "steps: [{include: mine}]\n";
    let folder = Folder::new(&scenario, None);
    let scenarios = folder.path().join("scenarios");
    std::fs::create_dir(scenarios.join("steps")).unwrap();
    std::fs::rename(scenarios.join("lab.yaml"), scenarios.join("lab.yml")).unwrap();
    let others = [("profiles/net", PROFILE), ("steps/mine", "steps: [{run: a}]\n")];
    others.iter().for_each(|(name, text)| std::fs::write(scenarios.join(format!("{name}.yml")), text).unwrap());
    assert_eq!(folder.load().unwrap().scenario.steps.len(), 1);
    let listed = list_scenarios(&folder.path()).into_iter().chain(list_profiles(&folder.path()));
    let own: Vec<Listed> = listed.filter(|listed| listed.source != FileOrigin::Shipped).collect();
    assert!(own.len() == 2 && own.iter().all(|listed| listed.valid), "{own:?}");
    for name in ["steps/mine", "profiles/net", "lab"] {
        let second = scenarios.join(format!("{name}.yaml"));
        std::fs::write(&second, "").unwrap();
        // `.yaml` takes precedence, as it did before `.yml` was supported.
        let refused = folder.refusal();
        std::fs::remove_file(second).unwrap();
        assert!(refused.contains(&format!("{name}.yaml")), "{refused}");
    }
}

#[test]
fn other_yaml_files_are_not_listed_as_broken_scenarios() {
    let folder = Folder::new(SCENARIO, None);
    for (name, text) in [
        ("app", "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: app\n"),
        ("registries", "mirrors: {}\n"),
        ("broken", "name: broken\nnodes: 3\n"),
        ("empty", ""),
    ] {
        std::fs::write(folder.path().join(format!("scenarios/{name}.yaml")), text).unwrap();
    }
    let mut listed = list_scenarios(&folder.path());
    listed.retain(|listed| listed.source != FileOrigin::Shipped);
    let listed: Vec<(&str, bool)> = listed.iter().map(|listed| (listed.name.as_str(), listed.valid)).collect();
    assert_eq!(listed, [("broken", false), ("empty", false), ("lab", true)]);
    let error = load("appp", &folder.path()).unwrap_err().to_string();
    assert!(!error.contains("did you mean"), "{error}");
}

#[test]
fn images_must_be_a_tarball() {
    let folder = Folder::new(&(SCENARIO.to_owned() + "steps: [{images: app.tar.xz}]\n"), None);
    let load = |content: &[u8]| {
        std::fs::write(folder.path().join("scenarios/app.tar.xz"), content).unwrap();
        folder.load().map(drop).map_err(|error| error.to_string())
    };
    for content in [format!("{:257}ustar", "").as_bytes(), b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd\x04"] {
        load(content).unwrap();
    }
    for content in [&b"\xfd7zXZ\x00\x00"[..], b"<!DOCTYPE html>\n<title>Sign in</title>", b""] {
        let refused = load(content).unwrap_err();
        assert!(
            refused.contains("lab.yaml:8:18: ") && refused.contains("not a tar archive (uncompressed,"),
            "{refused}"
        );
    }
}

#[test]
fn an_earlier_program_may_write_images_and_files() {
    let needs = |step: &str| {
        let folder = Folder::new(&(SCENARIO.to_owned() + &format!("steps: [{{host: make}}, {step}]\n")), None);
        let loaded = folder.load().map_err(|error| error.to_string())?;
        let missing = loaded.scenario.steps[1].missing_files();
        Ok::<_, String>(missing.iter().filter_map(|file| file.file_name()).collect::<Vec<_>>().join(" "))
    };
    assert_eq!(needs("{images: app.tar}").as_deref(), Ok("app.tar"));
    let config = "{path: /etc/rancher/k3s/config.yaml, from: config.yaml}";
    assert_eq!(needs(&format!("{{files: [{config}]}}")).as_deref(), Ok("config.yaml"));
    assert!(needs("{images: profiles}").unwrap_err().contains("not a regular file"));
    // An earlier run has left a file that is not a tarball.
    assert_eq!(needs("{images: lab.yaml}").as_deref(), Ok(""));
    // The upgrade binary is checked, and perhaps fetched, before the run starts.
    assert!(needs("{k3s: upgrade, to: 'file:k3s'}").unwrap_err().contains("not found"));
}

#[test]
fn only_the_files_that_the_harness_writes_are_refused() {
    use crate::plan::seedfiles::{NodeKeys, seed_files};
    let is_accepted = |path: &str| {
        let files = format!("files: [{{path: {path}, content: a}}]");
        [format!("steps: [{files}]"), files].map(|field| {
            let text = format!("name: lab\nprofile: bonding-vlans\nnodes: [{{name: a, role: server}}]\n{field}");
            Folder::new(&text, None).load().is_ok()
        })
    };
    let plan = crate::plan::testing::plan_of("bonding-vlans");
    let keys = NodeKeys { host_private: String::new(), host_public: String::new(), authorized: String::new() };
    for file in seed_files(&plan, &plan.nodes[0], &keys) {
        assert_eq!(is_accepted(&file.path), [false; 2], "{}", file.path);
    }
    for name in ["systemd/network/50-dummy0.netdev", "systemd/network/20-bond0.netdev.d/a.conf", "hosts.allow"] {
        assert_eq!(is_accepted(&format!("/etc/{name}")), [true; 2], "{name}");
    }
}
