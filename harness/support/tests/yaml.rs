//! Tests the error messages for invalid YAML, and how quickly bad files are rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use support::text::yaml::{self, Segment, YamlError};

#[derive(Debug, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
struct Document {
    name: String,
    #[serde(default)]
    nodes: Vec<Node>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    flag: bool,
}

#[derive(Debug, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
struct Node {
    name: String,
    role: Role,
    #[serde(default)]
    memory_mib: u32,
    #[serde(default)]
    address: Option<std::net::Ipv4Addr>,
}

#[derive(Debug, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Role {
    Server,
    Agent,
}

fn parse(text: &str) -> Result<Document, YamlError> {
    yaml::parse(text, "lab.yaml")
}

fn refusal(text: &str) -> String {
    let started = cpu_time();
    let error = parse(text).expect_err("must be refused");
    let took = cpu_time() - started;
    // An optimised build needs a thousandth of this. The bound catches quadratic behaviour.
    assert!(took < Duration::from_secs(20), "refused only after {took:?} on a CPU: {error}");
    error.to_string()
}

/// CPU time of this thread: other load on the machine does not count.
fn cpu_time() -> Duration {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("readable");
    Duration::from_nanos(schedstat.split(' ').next().and_then(|ns| ns.parse().ok()).expect("nanoseconds"))
}

#[test]
fn a_good_document_is_read() {
    let text = "\u{feff}---\nname: a # why not\nnodes:\n  - {name: s1, role: server}\n  - name: s2\n    role: agent\n    memory_mib: 512\nlabels: {a: x, 1: y}\n";
    let document = parse(text).expect("good");
    assert_eq!(document.nodes.len(), 2);
    assert_eq!(document.nodes[1], Node { name: "s2".into(), role: Role::Agent, memory_mib: 512, address: None });
    assert_eq!(document.labels["1"], "y");
}

#[test]
fn quoted_numbers_are_accepted_and_strings_stay_strings() {
    let text =
        "name: \"1\"\nflag: 'true'\nnodes:\n  - {name: s1, role: server, memory_mib: \"512\"}\nlabels: {a: \"7\"}\n";
    let document = parse(text).expect("good");
    assert_eq!((document.name.as_str(), document.flag, document.nodes[0].memory_mib), ("1", true, 512));
    assert_eq!(document.labels["a"], "7");
    for wrong in ["lots", "-5", "1.5", "inf"] {
        let refused = refusal(&text.replace("512", wrong));
        assert!(refused.starts_with("lab.yaml:4:") && refused.contains("a whole number from 0"), "{refused}");
    }
}

#[test]
fn paste_damage_is_reported() {
    for (text, expected) in [
        ("```yaml\nname: a\n```\n", "lab.yaml:1:1: this line is a Markdown fence"),
        ("name: a\nflag:\u{a0}true\n", "lab.yaml:2:6: a no-break space (U+00A0)"),
        ("name: a\nnodes:\n\u{3000}- {name: s1, role: server}\n", "lab.yaml:3:1: an ideographic space (U+3000)"),
        ("name: a\nnodes:\n  -\u{a0}{name: s1, role: server}\n", "lab.yaml:3:4: a no-break space (U+00A0)"),
    ] {
        let refused = refusal(text);
        assert!(refused.starts_with(expected), "{refused}");
    }
    let document = parse("name: a\nlabels: {x: \"10\u{a0}km: far\"}\n").expect("it may stand in a text");
    assert_eq!(document.labels["x"], "10\u{a0}km: far");
}

#[test]
fn anchors_are_understood_in_moderation() {
    let document = parse("name: &n a\nlabels: {x: *n, y: *n}\n").expect("two aliases are no bomb");
    assert_eq!(document.labels["y"], "a");
}

#[test]
fn unknown_field() {
    insta::assert_snapshot!(refusal("name: a\nnodes:\n  - name: s1\n    rolle: server\n"));
}

#[test]
fn unknown_field_with_nothing_close() {
    insta::assert_snapshot!(refusal("name: a\nzzz: 1\n"));
}

#[test]
fn unknown_variant() {
    insta::assert_snapshot!(refusal("name: a\nnodes:\n  - {name: s1, role: severr}\n"));
}

#[test]
fn missing_field() {
    insta::assert_snapshot!(refusal("name: a\nnodes:\n  - name: s1\n"));
}

#[test]
fn wrong_type() {
    let seen = [
        refusal("name: a\nnodes:\n  - name: s1\n    role: server\n    memory_mib: lots\n"),
        refusal("name: a\nnodes: 3\n"),
        refusal("name: a\nflag: maybe\n"),
        refusal("name: [a]\n"),
        refusal("- a\n- b\n"),
    ];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn a_wrong_type_is_answered_with_keys_values_and_an_example() {
    let examples = &[("/name", "lab"), ("nodes.name", "s1"), ("labels", "{a: b}")];
    for (text, expected) in [
        ("nodes: [s1]", "a mapping with the keys `name`, `role`, `memory_mib`, `address`"),
        ("nodes: [{role: [server]}]", "one of `server`, `agent`"),
        ("name: [a]", "a string; for example `name: lab`"),
        ("nodes: [{role: server}]", "a value; for example `name: s1`"),
        ("labels: {x: [y]}", "a string; for example `labels: {a: b}`"),
    ] {
        let error = yaml::parse_with_examples::<Document>(text, "lab.yaml", examples).expect_err(text);
        assert_eq!(error.expected.as_deref(), Some(expected), "{error}");
        assert!(error.message.starts_with("invalid type: ") || error.message.starts_with("missing field"), "{error}");
    }
}

#[test]
fn number_out_of_range() {
    insta::assert_snapshot!(refusal("name: a\nnodes:\n  - {name: s1, role: server, memory_mib: -5}\n"));
}

#[test]
fn a_value_refused_after_it_was_read() {
    insta::assert_snapshot!(refusal("name: a\nnodes:\n  - {name: s1, role: server, address: 192.168.1}\n"));
}

#[test]
fn duplicate_keys() {
    let seen = [
        refusal("name: a\nflag: true\nname: b\n"),
        refusal("name: a\nlabels:\n  x: '1'\n  y: '2'\n  x: '3'\n"),
        refusal("name: a\nlabels:\n  1: one\n  \"1\": uno\n"),
    ];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn more_or_less_than_one_document() {
    let seen = [refusal(""), refusal("# only a comment\n\n"), refusal("name: a\n---\nname: b\n")];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn syntax() {
    let seen = [
        refusal("name: a\nnodes:\n\t- name: b\n"),
        refusal("name: [a\n"),
        refusal("name: \"a\n"),
        refusal("name: a: b\n"),
        refusal("name: curl -H \"Host: a\" b\n"),
        refusal("name: a\n  nodes: []\n"),
        refusal("name: *nowhere\n"),
        refusal("name: a\u{0}b\n"),
        refusal("name: !secret x\n"),
    ];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn a_key_that_is_no_scalar() {
    insta::assert_snapshot!(refusal("name: a\nlabels:\n  ? [x, y]\n  : z\n"));
}

#[test]
fn alias_bombs() {
    let mut bomb = String::from("a: &a [x, x, x, x, x, x, x, x, x]\n");
    for (previous, next) in ('a'..'i').zip('b'..='i') {
        bomb.push_str(&format!("{next}: &{next} [{}]\n", vec![format!("*{previous}"); 9].join(", ")));
    }
    let seen = [refusal(&bomb), refusal("name: a\nlabels: &l {x: *l}\n")];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn deep_nesting() {
    let mut block = String::new();
    for depth in 0..400 {
        block.push_str(&format!("{}a:\n", " ".repeat(depth)));
    }
    let seen = [
        refusal(&format!("name: {}{}\n", "[".repeat(40), "]".repeat(40))),
        refusal(&format!("name: {}\n", "[".repeat(100_000))),
        refusal(&format!("name: {}x{}\n", "[".repeat(30), ",x".repeat(60_000))),
        refusal(&format!("{}x\n", "- ".repeat(60_000))),
        refusal(&block),
    ];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn too_large() {
    insta::assert_snapshot!(refusal(&format!("name: {}\n", "x".repeat(300_000))));
    assert!(refusal(&format!("name:\n{}", " - x\n".repeat(25_000))).contains("too many values"));
}

#[test]
fn long_lines_are_cut_around_the_fault() {
    let seen = [
        refusal(&format!("labels: {{a: {}, flog: 1}}\nnaem: 1\n", "y".repeat(50))),
        refusal(&format!("{{name: {}, flog: true, labels: {{a: {}}}}}\n", "y".repeat(300), "z".repeat(300))),
    ];
    insta::assert_snapshot!(seen.join("\n\n"));
}

#[test]
fn positions_of_fields_for_later_checks() {
    let text = "name: a\nnodes:\n  - name: s1\n    role: server\n  - {name: s2, role: agent, memory_mib: 7}\n";
    let at = |path: &[Segment]| yaml::locate(text, path);
    assert_eq!(at(&["nodes".into(), 0.into(), "role".into()]), Some((4, 11)));
    assert_eq!(at(&["nodes".into(), 1.into(), "memory_mib".into()]), Some((5, 41)));
    // Not in the text: the node it would belong to.
    assert_eq!(at(&["nodes".into(), 0.into(), "memory_mib".into()]), Some((3, 5)));
    assert_eq!(at(&["nodes".into(), 7.into()]), Some((3, 3)));
    assert_eq!(at(&[]), Some((1, 1)));
    let error = YamlError::at(text, "lab.yaml", &["nodes".into(), 1.into(), "memory_mib".into()], "too little memory")
        .expected("256 to 65536 MiB");
    insta::assert_snapshot!(error);
}

#[test]
fn parse_plain_rejects_anchors_aliases_and_tags() {
    let read = |text: &str| yaml::parse_plain::<serde_json::Value>(text, "k3s.yaml").map_err(|error| error.to_string());
    assert_eq!(read("a: b\nc: [1, 2]\n"), Ok(serde_json::json!({"a": "b", "c": [1, 2]})));
    for (text, expected) in [
        ("a: 1\nb: &x 1", "k3s.yaml:2:4: an anchor (`&`) is not allowed here"),
        ("a: *x", "k3s.yaml:1:4: an alias (`*`) is not allowed here"),
        ("a: !!str 1", "k3s.yaml:1:4: a tag (`!`) is not allowed here"),
        ("<<: {}", "k3s.yaml:1:1: a merge key (`<`) is not allowed here"),
        ("%YAML 1.2\n---\na: 1", "k3s.yaml:1:1: a directive (`%`) is not allowed here"),
        ("a: 1\n---\na: 2", "k3s.yaml:3:1: a second document is not allowed"),
    ] {
        let refused = read(text).unwrap_err();
        assert!(refused.starts_with(expected), "{refused}");
    }
}

#[test]
fn parse_all_accepts_several_documents() {
    let parse = |text: &str| yaml::parse_all::<Option<BTreeMap<String, String>>>(text, "a.yaml");
    let parts = parse("# one\na: 1\n---\n---\n\n  b: 2\n").unwrap().unwrap();
    let found: Vec<_> =
        parts.iter().map(|part| (part.line, part.column, part.value.as_ref().map(BTreeMap::len))).collect();
    assert_eq!(found, [(2, 1, Some(1)), (4, 1, None), (6, 3, Some(1))]);
    assert_eq!(parse("").unwrap().unwrap_or_default().into_iter().filter_map(|part| part.value).count(), 0);
    let refused = |text: &str| parse(text).unwrap_err().to_string();
    assert!(refused("a: 1\n---\nb: [1\n").starts_with("a.yaml:3:"), "{}", refused("a: 1\n---\nb: [1\n"));
    assert!(
        refused("a: 1\n---\n- b\n").starts_with("a.yaml:3:1: invalid type: list"),
        "{}",
        refused("a: 1\n---\n- b\n")
    );
    assert_eq!(parse(&"[{".repeat(20_000)).unwrap(), None, "it would take too long");
}

#[test]
fn a_bundle_with_many_brackets_is_read() {
    let count = |text: &str| yaml::parse_all::<serde_json::Value>(text, "a.yaml").unwrap().map(|parts| parts.len());
    let described = "  - {a: \"see [the docs](https://example.org), or {none}\"}\n".repeat(100);
    assert_eq!(count(&format!("---\na:\n{described}").repeat(40)), Some(40), "definitions of a large operator");
    let dashboard = "        {\"a\": [1, {\"b\": 2}]},\n".repeat(3_500);
    assert_eq!(count(&format!("items:\n  - data:\n      a.json: |-\n{dashboard}")), Some(1), "dashboards");
    let object = "{\"a\": [1, {\"b\": 2}]},".repeat(3_500);
    assert_eq!(count(&format!("{{\"items\": [{object} 1]}}")), Some(1), "what kubectl prints as JSON");
    for nested in ["a: |\n  b\nc: ", "a: 1\n---\n", "- a: |\n    b\n  c: "] {
        assert_eq!(count(&format!("{nested}{}", "[{".repeat(20_000))), None, "it would take too long");
    }
}

fn manifest(text: &str) -> Result<serde_json::Value, String> {
    let parts = yaml::parse_manifests(text, "a.yaml").map_err(|error| error.to_string())?;
    parts.into_iter().flatten().next().map(|part| part.value).ok_or_else(|| "it was not read".to_owned())
}

#[test]
fn merge_keys_of_manifests_are_merged_as_kubectl_does() {
    let bases = "x: [&a {app: a, tier: x}, &b {tier: b, zone: b}]\n";
    for (labels, expected) in [
        ("{<<: *a, tier: web}", serde_json::json!({"app": "a", "tier": "web"})),
        ("{tier: web, <<: *a}", serde_json::json!({"app": "a", "tier": "x"})),
        ("{<<: [*a, *b]}", serde_json::json!({"app": "a", "tier": "x", "zone": "b"})),
        ("{<<: *a, <<: *b}", serde_json::json!({"app": "a", "tier": "b", "zone": "b"})),
        (
            "{<<: {<<: *a, c: 1}, d: *b}",
            serde_json::json!({"app": "a", "tier": "x", "c": 1, "d": {"tier": "b", "zone": "b"}}),
        ),
    ] {
        assert_eq!(manifest(&format!("{bases}labels: {labels}")).unwrap()["labels"], expected, "{labels}");
    }
    let refused = manifest("a: 1\nb:\n  <<: c\n").unwrap_err();
    assert!(refused.starts_with("a.yaml:1:1: b: invalid value for `<<`"), "{refused}");
    let scalars = "[1, -1, 1.5, true, null, ~, 1.2.3, \"1\", 18446744073709551615]";
    let plain = yaml::parse_all::<serde_json::Value>(scalars, "a.yaml").unwrap().unwrap().remove(0).value;
    assert_eq!(manifest(scalars).unwrap(), plain);
}

/// kubectl reads YAML 1.1.
#[test]
fn manifest_scalars_follow_yaml_1_1() {
    let read = |text: &str| manifest(text).unwrap();
    let scalars = "[yes, On, y, no, OFF, &a yes, *a, {b: no}, 0644, -0644, 0080, 1_000, 0o17]";
    let expected =
        serde_json::json!([true, true, true, false, false, true, true, {"b": false}, 420, -420, 80, 1000, 15]);
    assert_eq!(read(scalars), expected);
    let texts = ["yes", "0644", "1_000"].map(|text| format!("'{text}', \"{text}\", !!str {text}")).join(", ");
    assert!(read(&format!("[{texts}]")).as_array().unwrap().iter().all(serde_json::Value::is_string), "{texts}");
    for text in ["yes, please", "_1", "1_a", "10m", "2026-01-15", "1:30", "+", "0x", "nO", "a_1"] {
        assert_eq!(read(&format!("a: {text}")), serde_json::json!({"a": text}));
    }
    assert_eq!(read("a: |\n  yes\nb: >-\n  yes\n"), serde_json::json!({"a": "yes\n", "b": "yes"}));
    assert_eq!(read("{no: Norway, 'no': 1, 0010: a}"), serde_json::json!({"false": "Norway", "no": 1, "8": "a"}));
    assert_eq!(read("{\"a\":yes,\"b\":\"yes\"}"), serde_json::json!({"a": true, "b": "yes"}));
}

#[test]
fn files_that_kubectl_reads_are_read() {
    let places = |text: &str| {
        let parts = yaml::parse_manifests(text, "a.yaml").map_err(|error| error.to_string())?.unwrap();
        Ok(parts.into_iter().map(|part| (part.line, part.value["a"].clone())).collect::<Vec<_>>())
    };
    let two = |line| Ok::<_, String>(vec![(1, 1.into()), (line, 2.into())]);
    assert_eq!(places("a: 1\nb: 1\n---\n\u{feff}a: 2\nb: 2\n"), two(4), "joined on Windows");
    assert_eq!(places("\u{feff}a: 1\n\u{feff}---\na: 2\n"), two(3));
    assert_eq!(places("{\"a\": 1}\n{\n\"a\": 2}\n"), two(2), "JSON objects in a row");
    assert_eq!(places("{\"a\": 1,\n\"b\": \"yes\"}{\"a\": 2}"), two(2));
    for nothing in ["", "# a: 1\n", "---\n# a: 1\n"] {
        let read = places(nothing).unwrap();
        assert!(read.iter().all(|(_, value)| value.is_null()), "{nothing:?}: {read:?}");
    }
    assert!(places("a:\n\u{a0}\u{a0}b: [\n").unwrap_err().starts_with("a.yaml:2:1: a no-break space (U+00A0)"));
}

#[test]
fn trailing_empty_documents_are_ignored() {
    for end in ["---\n", "...\n", "---\n# the end\n---\n"] {
        assert_eq!(parse(&format!("name: a\n{end}")).unwrap().name, "a", "{end:?}");
    }
    let refused = refusal("name: a\n---\n---\nname: b\n");
    assert!(refused.starts_with("lab.yaml:4:1: a second document is not allowed"), "{refused}");
}

/// A dashboard for Grafana has thousands of brackets.
#[test]
fn brackets_in_a_block_of_text_do_not_count() {
    let dashboard = "      {\"a\": [1, {\"b\": 2}]},\n".repeat(1_000);
    let document = parse(&format!("name: a\nlabels:\n  dashboard: |\n{dashboard}")).unwrap();
    assert_eq!(document.labels["dashboard"].lines().count(), 1_000);
}

#[test]
fn a_character_that_only_looks_like_a_space_is_named() {
    for text in
        ["nodes:\n  - {name: s1, role: server\u{a0}}", "nodes: [{name: s1, role: server, memory_mib: 1\u{a0}024}]"]
    {
        let refused = refusal(&format!("name: a\n{text}\n"));
        assert!(refused.contains(" = the text contains a no-break space (U+00A0)"), "{refused}");
    }
}

#[test]
fn aliases_do_not_make_a_small_manifest_a_huge_one() {
    let refused = |text: String| manifest(&text).unwrap_err();
    let message = "aliases (`*name`) expand to too much data";
    let long = refused(format!("a: &a {}\nb: [{}]\n", "x".repeat(10_000), "*a, ".repeat(1_000)));
    assert!(long.contains(message), "{long}");
    let merged: String = (1..40).map(|n| format!("k{n}: &k{n} {{<<: *k{}, a{n}: *k{}}}\n", n - 1, n - 1)).collect();
    let doubled = refused(format!("k0: &k0 {{a: 1}}\n{merged}"));
    assert!(doubled.contains(message) || doubled.contains("repetition limit"), "{doubled}");
    let pods: String = (0..500).map(|n| format!("p{n}: {{<<: *a, name: p{n}}}\n")).collect();
    let many = manifest(&format!("a: &a {{image: registry.example.org/app, args: [a, b, c]}}\n{pods}")).unwrap();
    assert_eq!(many["p499"]["args"][2], "c", "ordinary aliases are read");
}

#[test]
fn a_slip_in_a_short_word_is_a_typo_too() {
    let closest = |given| yaml::closest(given, ["on", "run", "wait"]);
    for given in ["rnu", "urn", "run:", "RNU"] {
        assert_eq!(closest(given).as_deref(), Some("run"), "{given}");
    }
    assert_eq!(closest("no"), None, "two letters are too few to tell");
}
