//! Tests of what a plan says about the user's `registries.yaml`.

use super::*;
use crate::plan::plan;
use crate::plan::testing::inputs;

const FILES: &str = "files: [{path: /etc/rancher/k3s/registries.yaml, from: mine.yaml}]\n";

/// The warnings or the error for a scenario with these lines, and with `mine.yaml` beside it.
fn checked(lines: &str, mine: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    let folder = Folder::new(&format!("{SCENARIO}{lines}"), None);
    std::fs::write(folder.path().join("scenarios/mine.yaml"), mine).unwrap();
    let short = |text: String| text.replace(&format!("{}/scenarios/", folder.path()), "");
    let loaded = folder.load().map_err(|error| short(error.to_string()))?;
    let warnings = loaded.check_for(&"release:v1.34.3+k3s1".parse().unwrap());
    Ok(warnings.map_err(|error| short(error.to_string()))?.into_iter().map(short).collect())
}

#[test]
fn a_file_that_k3s_cannot_read_is_reported_with_its_position_but_not_quoted() {
    let broken = "configs:\n  a.example:\n    auth: {password: @hunter2}\n";
    let elsewhere = "k3s_config: {private-registry: /etc/r.yaml}\n";
    for (lines, expected) in [
        (FILES.to_owned(), "mine.yaml:3:22: invalid YAML"),
        (format!("steps:\n  - {FILES}"), "mine.yaml:3:22: invalid YAML"),
        (format!("{elsewhere}files: [{{path: /etc/r.yaml, from: mine.yaml}}]"), "mine.yaml:3:22: invalid YAML"),
        (
            FILES.replace("from: mine.yaml", &format!("content: {broken:?}")),
            "lab.yaml:8:59: line 3 of /etc/rancher/k3s/registries.yaml: invalid YAML",
        ),
    ] {
        let error = checked(&lines, broken).unwrap_err();
        assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
    }
    let error = checked(FILES, "mirrors:\n  docker.io:\n    endpoint: https://mine\n").unwrap_err();
    assert_eq!(error, "mine.yaml:3:15: invalid type\n  = expected a list");
    assert!(checked(FILES, b"# f\xfcr alle\n").unwrap_err().starts_with("mine.yaml:1:4: "));
    assert_eq!(checked(&format!("{elsewhere}{FILES}"), broken), Ok(Vec::new()));
    assert_eq!(checked(&format!("expect: {{outcome: failure}}\n{FILES}"), broken).unwrap().len(), 1);
    for saved in [&b""[..], b"---\n", b"# none\r\n", b"\xef\xbb\xbfmirrors:\r\n", b"\xff\xfe{\0}\0"] {
        assert_eq!(checked(FILES, saved), Ok(Vec::new()), "{saved:?}");
    }
}

#[test]
fn side_effects_of_the_mirror_are_warned_of() {
    let warnings = |lines: &str, mine: &str| {
        checked(&format!("{lines}\nregistries: [docker.io, ghcr.io]\n{FILES}"), mine).unwrap()
    };
    let shares = "`embedded-registry` also shares the images of ghcr.io between nodes, because the harness adds its mirror to \
                  registries.yaml";
    let docker = "mirrors:\n  docker.io:\n";
    assert_eq!(warnings("k3s_args: [--embedded-registry]", docker), [format!("lab.yaml:8:12: {shares}")]);
    for step in [
        "{k3s: configure, config: {embedded-registry: true}}",
        "{files: [{path: /etc/rancher/k3s/config.yaml, content: 'embedded-registry: yes'}]}",
    ] {
        let found = warnings(&format!("steps: [{step}]"), docker);
        assert!(found.len() == 1 && found[0].ends_with(shares), "{found:?}");
    }
    assert_eq!(warnings("k3s_config: {embedded-registry: false}", docker), [""; 0]);
    assert_eq!(warnings("k3s_config: {embedded-registry: true}", "mirrors:\n  '*':\n"), [""; 0]);
    let found = warnings("", "mirrors:\n  docker.io:\n    rewrite: {a: b}\n");
    assert!(found.len() == 1 && found[0].starts_with("mine.yaml:3:14: the `rewrite` rules of docker.io"), "{found:?}");
}

#[test]
fn the_plan_says_where_the_mirror_is_bypassed() {
    let lines = |scenario: &str| {
        let loaded = Folder::new(&format!("{scenario}registries: [docker.io, ghcr.io]\n"), None).load().unwrap();
        let text = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap().render_text();
        text.lines().filter_map(|line| line.strip_prefix("  registries ")).map(str::to_owned).collect::<Vec<_>>()
    };
    let files =
        |name: &str| FILES.replace("from: mine.yaml", &format!("content: 'mirrors: {{{name}: {{endpoint: [mine]}}}}'"));
    let through =
        |names: &str| format!("{names} through 127.0.0.1:25000 on nodes whose registries.yaml names no other mirror");
    let own = |name: &str, nodes: &str| {
        format!("{name} from the mirror in registries.yaml on {nodes}, not through this machine")
    };
    let both = "server-1, server-2";
    assert_eq!(lines(&format!("{SCENARIO}{}", files("docker.io"))), [through("ghcr.io"), own("docker.io", both)]);
    assert_eq!(lines(&format!("{SCENARIO}{}", files("\"*\""))), [own("docker.io", both), own("ghcr.io", both)]);
    let on_one = SCENARIO.replace("vcpus: 2", files("docker.io").trim_end());
    assert_eq!(lines(&on_one), [through("docker.io, ghcr.io"), own("docker.io", "server-2")]);
    assert_eq!(lines(SCENARIO), [through("docker.io, ghcr.io")]);
}
