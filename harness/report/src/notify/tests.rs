//! Messages of synthetic runs, as people see them.

use crate::{Documents, ReportedRun};
use serde_json::{Value, json};
use support::text::redact::Redactor;

use crate::notify::review_comment::comment;
use crate::notify::{Message, discord, mail, slack};

/// Guest output that tries to mention people and to add links and formatting.
const HOSTILE: &str =
    "<!channel> <!here> <@U012AB3CD> <@&12> @everyone @here <https://x.example|click> ``` *b* `c` &lt;!channel&gt;";

const ID: &str = "20261217T201500Z-smoke-aaaa15";

fn run(verdict: Option<Value>) -> ReportedRun {
    let header = json!({
        "run": ID, "scenario": "smoke", "k3s": "stand-in (NOT real k3s)",
        "started": "2026-12-17T20:15:00Z",
        "origin": { "sources": { "commit": "9916df5", "branch": "main" }, "runner": { "name": "ci-1", "kind": "x" } },
    });
    let verdict = verdict.map(|verdict| verdict.to_string().into());
    let documents = Documents { header: header.to_string().into(), verdict, ..Documents::default() };
    documents.run(&Redactor::new()).unwrap()
}

fn passed() -> ReportedRun {
    run(Some(json!({ "run": ID, "passed": true, "elapsed_ms": 42_000 })))
}

fn failed(output: &str, lines: usize) -> ReportedRun {
    let evidence = vec![json!({ "node": "server-2", "text": output }); lines];
    run(Some(json!({
        "run": ID, "passed": false, "blame": "product", "elapsed_ms": 42_000,
        "failure": { "phase": "join", "chain": ["joining server-2 failed"] },
        "verdict": {
            "id": "FM-2", "name": "token mismatch", "summary": output, "node": "server-2", "confidence": "high",
            "evidence": evidence, "remedy": ["give every server the same token"],
        },
    })))
}

/// Every text in a document.
fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(list) => list.iter().flat_map(texts).collect(),
        Value::Object(map) => map.values().flat_map(texts).collect(),
        _ => Vec::new(),
    }
}

fn units(text: &str) -> usize {
    text.encode_utf16().count()
}

#[test]
fn a_failure_in_each_form() {
    let message = Message::new(&failed("bootstrap data encrypted with different token", 1), Some(true));
    insta::assert_snapshot!("slack", format!("{:#}", slack(&message)));
    insta::assert_snapshot!("discord", format!("{:#}", discord(&message)));
    insta::assert_snapshot!("webhook", format!("{:#}", json!(message)));
    insta::assert_snapshot!("mail", mail(&message));
}

#[test]
fn a_step_has_its_own_reason_first_and_all_that_failed_is_told() {
    let mut run = failed("bootstrap data encrypted with different token", 1);
    let step = |node: &str| json!({ "phase": "step 2 curl", "step": "2 curl", "node": node, "outcome": "failed", "note": "it exited 7" });
    run.verdict.phases = serde_json::from_value(json!([step("server-1"), step("agent-1")])).unwrap();
    run.verdict.failure =
        serde_json::from_value(json!({ "step": "2 curl", "node": "server-1", "chain": ["it exited 7"] })).unwrap();
    let message = Message::new(&run, None);
    assert_eq!(message.mode, None, "the step is the cause");
    insta::assert_snapshot!(message.reason(), @r"
    step 2 curl: it exited 7
    also failed in step 2 curl on agent-1: it exited 7
    Possible explanation: FM-2 token mismatch on server-2. bootstrap data encrypted with different token
    ");
}

#[test]
fn quarantined_failure_shows_expiry_and_reason() {
    let mut run = failed("x", 1);
    run.verdict.quarantined = serde_json::from_value(
        json!({ "until": "2027-01-15", "owner": "anna", "reason": "a known race", "tracker": "#12" }),
    )
    .unwrap();
    let message = Message::new(&run, None);
    assert_eq!(message.headline, "✗ smoke failed in 42.0 s, blame: product; in quarantine, does not block");
    assert_eq!(message.reason().lines().next(), Some("quarantined until 2027-01-15, owner anna: a known race (#12)"));
}

#[test]
fn headline_matches_the_outcome() {
    let headline = |run: &ReportedRun, before| Message::new(run, before).headline;
    assert_eq!(headline(&passed(), Some(false)), "✓ smoke is passing again (42.0 s)");
    assert_eq!(headline(&passed(), None), "✓ smoke passed in 42.0 s");
    let mut only_some_steps = passed();
    only_some_steps.tested.steps = "until 3".to_owned();
    assert_eq!(headline(&only_some_steps, Some(false)), "✓ smoke, steps until 3 is passing again (42.0 s)");
    assert_eq!(headline(&run(None), Some(true)), "· smoke: no verdict");
    let mail = mail(&Message::new(&run(None), Some(true)));
    assert!(mail.starts_with("Subject: [harness] smoke: no verdict\n"), "{mail}");
}

#[test]
fn guest_output_cannot_mention_anyone() {
    let message = Message::new(&failed(HOSTILE, 2), None);
    let (slack, discord) = (slack(&message), discord(&message));
    assert_eq!(discord["allowed_mentions"], json!({ "parse": [] }));
    for document in [&slack, &discord] {
        for text in texts(document) {
            for dangerous in ["<!", "<@", "<http", "@everyone", "@here", "@U012"] {
                assert!(!text.contains(dangerous), "{dangerous} in {text}");
            }
            assert!(
                !text.starts_with("```") || text.matches("```").count() == 2,
                "the code has no end of its own: {text}"
            );
        }
    }
    let code = &slack["blocks"][2]["text"]["text"];
    assert!(code.as_str().unwrap().contains("&lt;!channel&gt;"), "{code}");
}

#[test]
fn the_longest_message_is_within_every_limit() {
    for output in ["<", "é&", "`*", "😀", "x"].map(|piece| piece.repeat(2000)) {
        let message = Message::new(&failed(&output, 50), None);
        let sent = slack(&message);
        let blocks = sent["blocks"].as_array().unwrap();
        assert!(blocks.len() <= 50);
        assert!(units(blocks[0]["text"]["text"].as_str().unwrap()) <= 150);
        assert!(texts(&sent).iter().all(|text| units(text) <= 3000));
        assert!(units(blocks[2]["text"]["text"].as_str().unwrap()) > 2990, "the room is used");
        assert!(texts(&sent).into_iter().map(units).sum::<usize>() <= 13_200);

        let embed = &discord(&message)["embeds"][0];
        assert!(units(embed["title"].as_str().unwrap()) <= 256);
        let fields = texts(&embed["fields"]);
        assert!(fields.iter().all(|text| units(text) <= 1024));
        assert!(texts(embed).into_iter().map(units).sum::<usize>() <= 6000);

        let mail = mail(&message);
        assert!(mail.lines().all(|line| line.len() <= 998));
    }
}

#[test]
fn long_mail_lines_are_wrapped() {
    let mut message = Message::new(&failed("x", 1), None);
    message.to_do = vec!["look at the disk".to_owned() + &" and then at the switch".repeat(30)];
    let mail = mail(&message);
    assert_eq!(mail.split_whitespace().filter(|word| *word == "switch").count(), 30, "{mail}");
    assert!(mail.lines().all(|line| line.chars().count() <= 160), "{mail}");
}

#[test]
fn mail_headers_cannot_be_injected() {
    let mut message = Message::new(&failed(".", 1), None);
    message.headline = "✗ a\nBcc: x@y.example =?utf-8?q?b?= failed".to_owned();
    let mail = mail(&message);
    let (head, body) = mail.split_once("\n\n").unwrap();
    assert_eq!(head.lines().count(), 4, "{head}");
    assert!(head.starts_with("Subject: [harness] a_Bcc: x@y.example =_utf-8_q_b_= failed\n"), "{head}");
    assert!(body.lines().all(|line| line != "."), "{body}");
}

#[test]
fn comment_lists_earlier_results_and_escapes_quick_actions() {
    let mut run = failed("/close", 3);
    for seen in &mut run.verdict.found.evidence {
        seen.node = None;
    }
    let first = comment(&run, None, None);
    insta::assert_snapshot!("comment", first);
    assert!(first.lines().all(|line| !line.trim_start().starts_with('/')), "GitLab would close the request");
    assert_eq!(comment(&run, None, Some(&first)), first, "the same run is told once");

    let often = comment(&run, Some("smoke: flaky: 2 of 5 runs failed\n  /close"), None);
    assert!(often.contains("\n\n    smoke: flaky: 2 of 5 runs failed\n    …  /close\n\n<details>"), "{often}");

    let before: String = (0..200).map(|n| format!("- `run {n} {}`\n", "é".repeat(200))).collect();
    let long = comment(&failed(&"|".repeat(2000), 900), None, Some(&before));
    assert!(long.len() <= crate::COMMENT_BYTES_MAX, "{}", long.len());
    assert_eq!(long.lines().filter(|line| line.starts_with("- `")).count(), 20);
}
