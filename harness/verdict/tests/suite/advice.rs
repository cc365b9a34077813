//! Tests of advice that is filled in from the evidence, and of the reasons for not calling a log healthy.

use crate::logs;
use verdict::{Catalogue, Classifier, Context, Health, Mode, Outcome, scan_reader};

const SITE: &str = "id: SITE-1\nname: a port is down\nsummary: A port is down.\nclass: state\nattribution: environment\n\
    signs: [{name: port-down, meaning: fatal, says: a port is down, anchors: [err-disabled], pattern: err-disabled}]\n\
    rules: [{name: seen, all: [[port-down]], confidence: high, because: the switch logged it}]\n\
    remedy: ['enable the port']\n";

fn with_entry(entry: &str) -> Result<Catalogue, verdict::CatalogueError> {
    let mode: Mode = support::text::yaml::parse(&format!("{SITE}remedy_if: [{entry}]\n"), "site.yaml").unwrap();
    Catalogue::from_modes(vec![mode])
}

#[test]
fn only_plain_values_are_filled_in() {
    let entry = r"{sign: port-down, pattern: 'port (?P<port>\S+) ', name: '{port} is down', remedy: ['up {port} {x}']}";
    let catalogue = with_entry(entry).unwrap();
    let of = |log: &str| {
        let verdict = logs::diagnose(&catalogue, &[("x".to_owned(), log.into())]);
        format!("{}: {}", verdict.name, verdict.remedy.concat())
    };
    assert_eq!(of("port gi0/7 err-disabled"), "gi0/7 is down: up gi0/7 {x}");
    assert_eq!(of("port a;b err-disabled"), "a port is down: enable the port");
    assert_eq!(of("err-disabled"), "a port is down: enable the port");
}

#[test]
fn an_entry_without_a_pattern_applies_to_any_line_and_an_invalid_pattern_is_rejected() {
    let catalogue = with_entry("{sign: port-down, remedy: [look]}").unwrap();
    assert_eq!(logs::diagnose(&catalogue, &[("x".to_owned(), "err-disabled".into())]).remedy, ["look"]);
    let error = with_entry("{sign: port-down, pattern: '(', remedy: [look]}").unwrap_err().to_string();
    assert!(error.contains("remedy_if is not a valid regular expression"), "{error}");
}

#[test]
fn every_shipped_placeholder_has_its_group() {
    let placeholder = regex::Regex::new(r"\{(\w+)\}").unwrap();
    for mode in logs::catalogue().modes() {
        assert!(!mode.remedy.iter().any(|text| placeholder.is_match(text)), "{}", mode.id);
        for entry in &mode.remedy_if {
            let texts = entry.remedy.iter().chain(&entry.name).chain(&entry.summary);
            for found in texts.flat_map(|text| placeholder.captures_iter(text)) {
                let group = format!("(?P<{}>", &found[1]);
                assert!(entry.pattern.as_ref().is_some_and(|p| p.contains(&group)), "{}: {group}", mode.id);
            }
        }
    }
}

#[test]
fn what_prevents_healthy_is_named_however_far_from_the_end_it_is() {
    let catalogue = logs::catalogue();
    let filler = "copying a file\n".repeat(300);
    let (ready, met) = ("cp-1   Ready   master   9m   v1.33.1\n", "node/cp-1 condition met\n");
    for (log, outcome, shown) in [
        (format!("web-0   0/1   CrashLoopBackOff   7   9m\n{filler}{met}"), Outcome::NothingRecognised, "web-0 0/1"),
        (format!("{ready}{filler}"), Outcome::NothingRecognised, "the log goes on"),
        (format!("{met}panic: no lease\n{}", filler.repeat(20)), Outcome::Failed, "panic: no lease"),
    ] {
        let verdict = logs::diagnose(&catalogue, &[("x".to_owned(), log.into_bytes())]);
        let screen = logs::read(&verdict);
        assert_eq!(verdict.outcome, outcome, "{verdict}");
        assert!(screen.contains(shown) && !screen.contains("no sign of success"), "{verdict}");
    }
    let mut classifier = Classifier::new(&catalogue);
    scan_reader("x", met.as_bytes(), &mut classifier).unwrap();
    classifier.mark_log_incomplete();
    let reason = classifier.conclude(&Context::default()).reason;
    assert_eq!(reason, "a success was reported, but a log was skipped or only partly read");
}

#[test]
fn a_log_whose_beginning_was_only_searched_for_signs_is_not_called_free_of_failure() {
    let log = format!("the upload failed\n{}", "copying a file\n".repeat(10_000));
    let reason = logs::diagnose(&logs::catalogue(), &[("x".to_owned(), log.into_bytes())]).reason;
    assert!(reason.starts_with("found no error in the last lines, no known error before them"), "{reason}");
}

#[test]
fn two_signs_are_one_consequence_if_they_match_the_same_lines() {
    let log = include_str!("../cases/k3s136-starved-server-exits-twice.log").to_owned()
        + r#"2026-12-30T23:18:23+0000 server-2 k3s[154]: level=error msg="Shutdown request received: \"kubelet exited\"""#;
    let later = "\n2026-12-30T23:18:40+0000 server-2 k3s[190]: level=fatal msg=\"failed to load the widget\"";
    for (log, listed) in [(log.clone(), 1), (log + later, 2)] {
        let verdict = logs::diagnose(&logs::catalogue(), &[("x".to_owned(), log.into_bytes())]);
        assert_eq!(logs::read(&verdict).matches("exited with a fatal error on server-2").count(), listed, "{verdict}");
    }
}

#[test]
fn tests_that_passed_in_another_log_excuse_nothing() {
    let files = [("a.log", "Fatal glibc error: CPU does not support x86-64-v2\n"), ("b.log", "4 passed in 2.1s\n")];
    let files = files.map(|(name, text)| (name.to_owned(), text.into()));
    assert_eq!(logs::answer(&logs::diagnose(&logs::catalogue(), &files)), "CPU-TOO-OLD");
}

#[test]
fn no_first_advice_deletes_the_data_of_a_cluster() {
    let deletes = regex::Regex::new(r"(remove|delete) (server/|its data|it \()|cluster-reset|empty database").unwrap();
    // The log of such an etcd has no entry yet.
    for mode in logs::catalogue().modes().iter().filter(|mode| mode.id != "ETCD-HALF-MADE") {
        let lists = mode.remedy_if.iter().map(|entry| &entry.remedy).chain([&mode.remedy, &mode.remedy_host_idle]);
        for first in lists.filter_map(|list| list.first()) {
            assert!(!deletes.is_match(first), "{}: {first}", mode.id);
        }
    }
}

/// The lists of advice of a mode, each in the order in which it is shown.
fn advice_lists(mode: &Mode) -> Vec<Vec<String>> {
    let general = [&mode.remedy, &mode.remedy_host_idle, &mode.remedy_in_run, &mode.remedy_unscaled];
    let lists = mode.remedy_if.iter().map(|entry| &entry.remedy).chain(general).cloned();
    lists.chain([Vec::from_iter(mode.check.clone())]).collect()
}

#[test]
fn advice_names_commands_that_k3s_has() {
    const OF_K3S: [&str; 8] = ["server", "agent", "kubectl", "crictl", "ctr", "token", "etcd-snapshot", "certificate"];
    let command = regex::Regex::new(r"`(k3s|crictl|ctr|etcdctl|etcdutl|sqlite3|helm) (\S+)").unwrap();

    for mode in logs::catalogue().modes() {
        for text in advice_lists(mode).concat() {
            for found in command.captures_iter(&text) {
                let is_available = match &found[1] {
                    "k3s" => OF_K3S.contains(&&found[2]),
                    tool => text.contains(&format!("install {tool}")),
                };
                assert!(is_available, "{}: {text}", mode.id);
            }
        }
    }
}

#[test]
fn etcdctl_is_never_the_first_advice_and_comes_after_deleting_the_node() {
    for mode in logs::catalogue().modes() {
        for list in advice_lists(mode) {
            assert!(list.first().is_none_or(|first| !first.contains("etcdctl")), "{}: {list:?}", mode.id);
            if let Some((before, _)) = list.concat().split_once("etcdctl member remove") {
                assert!(before.contains("kubectl delete node"), "{}: {list:?}", mode.id);
            }
        }
    }
}

#[test]
fn only_logs_of_rke2_are_told_about_it() {
    let catalogue = logs::catalogue();
    let names_it = |text: &str| text.to_lowercase().contains("rke2");
    for log in logs::in_files().into_iter().chain(logs::fixtures()).chain(logs::strangers()) {
        let is_of_it = log.files.iter().any(|(_, text)| names_it(&String::from_utf8_lossy(text)));
        let screen = logs::read(&log.diagnose(&catalogue));
        assert!(is_of_it || names_it(&log.name) || !names_it(&screen), "{}: {screen}", log.name);
    }
}

#[test]
fn every_setting_is_recommended_by_its_words_and_no_list_of_advice_needs_them() {
    let schema = schemars::schema_for!(verdict::Setting).to_value();
    let of_variant = |variant: &serde_json::Value| serde_json::from_value(variant["const"].clone()).unwrap();
    let settings: Vec<verdict::Setting> = schema["oneOf"].as_array().unwrap().iter().map(of_variant).collect();
    let catalogue = logs::catalogue();
    let all: Vec<String> = catalogue.modes().iter().flat_map(advice_lists).flatten().collect();
    for setting in &settings {
        assert!(all.iter().any(|advice| advice.contains(setting.words())), "no advice recommends {setting:?}");
    }

    let is_kept = |advice: &String| !settings.iter().any(|setting| advice.contains(setting.words()));
    for mode in catalogue.modes() {
        let lists = mode.remedy_if.iter().map(|entry| &entry.remedy).chain([&mode.remedy, &mode.remedy_host_idle]);
        for list in lists.filter(|list| !list.is_empty()) {
            assert!(list.iter().any(is_kept), "{} may be left without advice: {list:?}", mode.id);
        }
    }
}

/// The advice for a step on `web` that has printed one line and failed. The node's kernel has logged another.
fn advice_for_step(printed: &str, of_kernel: &str) -> String {
    let journal = format!("2026-11-21T02:44:00.000000+0000 web kernel: {of_kernel}\n");
    let mut classifier = Classifier::new(&logs::catalogue());
    scan_reader("run/nodes/web/journal.log", journal.as_bytes(), &mut classifier).unwrap();
    scan_reader("run/nodes/web/step-3.log", printed.as_bytes(), &mut classifier).unwrap();

    let errors = vec!["command exited 1".to_owned(), printed.to_owned()];
    let context = Context { health: Health::Failed, node: Some("web".to_owned()), errors, ..Context::default() };
    classifier.conclude(&context).remedy.join("\n")
}

#[test]
fn the_line_that_a_step_has_failed_with_comes_before_an_equally_grave_one_of_the_journal() {
    let advice = advice_for_step("failed to parse /etc/app/settings", "regulatory.0: failed to load regulatory.db");
    assert!(advice.starts_with("start with line 1 of run/nodes/web/step-3.log"), "{advice}");
}

#[test]
fn what_every_guest_logs_at_its_boot_is_no_clue() {
    for line in [
        "iommu: DMA domain TLB invalidation policy: lazy mode",
        "acpi PNP0A08:00: _OSC: platform does not support [PCIeHotplug LTR]",
    ] {
        let advice = advice_for_step("3 of 4 rows", line);
        assert!(!advice.contains("journal.log"), "{advice}");
    }
}
