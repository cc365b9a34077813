//! Compares the configuration that a plan shows with what the stand-in reads from the files that the node gets.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use model::plan::testing::inputs;
use model::plan::{NodePlan, plan};
use model::scenario::{Role, load};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::Config;
use serde_json::{Value, json};

const SINGLE: [&str; 2] = ["pause-image", "snapshotter"];
const LISTS: [&str; 3] = ["node-label", "node-external-dns", "node-ip"];

/// Text with all that is special to YAML, systemd or a shell.
fn text() -> impl Strategy<Value = String> {
    let pieces =
        ["a", " ", "'", "\"", "$", "${TOKEN}", "#", "%i", "\\", "`", "\n", "\t", "--", "=", "*", "ü", "no", "true"];
    vec(select(pieces.to_vec()), 0..4).prop_map(|pieces| format!("{}z", pieces.concat()))
}

fn config() -> impl Strategy<Value = Value> {
    let keys = (select([&SINGLE[..], &LISTS].concat()), any::<bool>());
    btree_map(keys, vec(text(), 1..3), 0..4).prop_map(|keys| {
        let entry = |((key, appends), values): ((&str, bool), Vec<String>)| match SINGLE.contains(&key) {
            true => (key.to_owned(), json!(values[0])),
            false => (format!("{key}{}", if appends { "+" } else { "" }), json!(values)),
        };
        keys.into_iter().map(entry).collect()
    })
}

fn write(path: &Path, content: impl AsRef<[u8]>) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, content).unwrap();
}

/// Writes the node's files below `root`, and reads them as its unit and its k3s would.
fn read_on(node: &NodePlan, root: &Path) -> crate::flags::Values {
    node.files.iter().for_each(|file| write(&root.join(&file.path[1..]), &file.content));
    node.drop_in().into_iter().for_each(|text| write(&root.join("etc/rancher/k3s/config.yaml.d/~harness.yaml"), text));
    let script = node.environment_file(|_| Some("token")).unwrap() + r#"eval "printf '%s\\0' $K3S_ARGS""#;
    let words = String::from_utf8(Command::new("sh").args(["-c", &script]).output().unwrap().stdout).unwrap();
    let etc = format!("--standin-etc-dir={}/etc/rancher", root.display());
    let args: Vec<String> = words.split_terminator('\0').map(str::to_owned).chain([etc]).collect();
    super::read(&args, node.role == Role::Server).unwrap()
}

proptest! {
    #![proptest_config(Config { cases: 128, failure_persistence: None, ..Config::default() })]

    #[test]
    fn k3s_reads_what_the_plan_shows(configs in vec(config(), 8), arg in text(), has_drop_ins in any::<bool>()) {
        let folder = tempfile::tempdir().unwrap();
        let names = ["config.yaml", "config.yaml.d/10-b.yaml", "config.yaml.d/9-a.YML"];
        let mut files = Vec::new();
        for (index, name) in names.into_iter().enumerate() {
            write(&folder.path().join("k3s").join(name), configs[index].to_string());
            files.push(json!({"path": format!("/etc/rancher/k3s/{name}"), "content": configs[3 + index].to_string()}));
        }
        // The second server has only the folder, which k3s can also read by itself.
        let scenario = json!({"name": "a", "profile": "simple", "k3s_config": {"from": "k3s"}, "k3s_agent_config": configs[6],
            "nodes": [
                {"name": "a", "role": "server", "files": files, "k3s_args": [format!("--node-label={arg}")]},
                {"name": "b", "role": "server"},
                {"name": "c", "role": "agent", "files": files, "k3s_config": configs[7]},
            ]});
        write(&folder.path().join("a.yaml"), scenario.to_string());
        let loaded = load(folder.path().join("a.yaml").to_str().unwrap(), "/nonexistent".into()).unwrap();
        let mut inputs = inputs();
        inputs.properties.etcd_arg = has_drop_ins;
        let nodes = plan(&loaded.scenario, &loaded.profile, &inputs).unwrap().nodes;
        let counted = |flag: &str, all: &[String]| all[if SINGLE.contains(&flag) { all.len().saturating_sub(1) } else { 0 }..].to_vec();
        let in_production = super::read(&[format!("--standin-etc-dir={}", folder.path().display())], true).unwrap();
        for node in &nodes {
            let read = read_on(node, &folder.path().join(&node.name));
            let mut shown: BTreeMap<&str, Vec<String>> = BTreeMap::new();
            node.k3s_flags().for_each(|(flag, value)| shown.entry(flag).or_default().push(value.to_owned()));
            for flag in SINGLE.into_iter().chain(LISTS) {
                let got = counted(flag, read.all(flag));
                prop_assert_eq!(&got, &shown.remove(flag).unwrap_or_default(), "{} on {}", flag, &node.name);
                if node.name == "b" && flag != "node-ip" {
                    prop_assert_eq!(got, counted(flag, in_production.all(flag)), "{} in production", flag);
                }
            }
        }
    }
}
