//! Properties of the redactor that hold for any text and any secrets.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use proptest::prelude::*;
use support::text::printable::{printable, printable_json};
use support::text::redact::{REDACTED, Redactor, Secret};

/// Text that mixes keys, quotes, escapes, colours and redaction markers.
fn text() -> impl Strategy<Value = String> {
    let pieces = prop_oneof![
        Just("token: "),
        Just("\"token\":\""),
        Just("--token "),
        Just("K10"),
        Just("0123456789abcdef"),
        Just("https://u:p@h/"),
        Just("\""),
        Just("\\"),
        Just("\\\""),
        Just("\\u00"),
        Just("\\x1b[31m"),
        Just("\x1b[31m"),
        Just("%3"),
        Just("\n"),
        Just(" "),
        Just("-----BEGIN EC PRIVATE KEY-----"),
        Just("[redacted]"),
        Just("Authorization: Bearer "),
        Just("é"),
        Just("漢"),
        Just("{"),
        Just("],["),
        Just("ghp_"),
        Just("eyJ"),
        Just("."),
        Just("::server:"),
    ];
    let any = prop_oneof![pieces.prop_map(str::to_owned), "\\PC{0,6}", any::<char>().prop_map(String::from)];
    prop::collection::vec(any, 0..24).prop_map(|pieces| pieces.concat())
}

/// Secrets with nothing in them that repeats.
fn secret() -> impl Strategy<Value = String> {
    prop_oneof!["[0-9a-f]{32}", "[A-Za-z0-9]{12,40}", "[ -~]{14,40}"]
}

fn redactor_with(secrets: &[&str]) -> Redactor {
    let redactor = Redactor::new();
    for secret in secrets {
        redactor.learn(Secret::new(secret)).unwrap();
    }
    redactor
}

/// The value in all forms in which it must be found.
fn disguises(value: &str, lead: &str) -> Vec<String> {
    let hex: String = value.bytes().map(|byte| format!("{byte:02x}")).collect();
    let percent = |upper: bool| -> String {
        let encode = |byte: u8| match (byte.is_ascii_alphanumeric(), upper) {
            (true, _) => char::from(byte).to_string(),
            (false, true) => format!("%{byte:02X}"),
            (false, false) => format!("%{byte:02x}"),
        };
        value.bytes().map(encode).collect()
    };
    let systemd: String = value
        .bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("\\x{byte:02x}") })
        .collect();
    let spread = |between: &str| value.chars().map(String::from).collect::<Vec<_>>().join(between);
    let json = serde_json::to_string(value).unwrap();
    vec![
        value.to_owned(),
        STANDARD.encode(format!("{lead}{value}{lead}")),
        URL_SAFE_NO_PAD.encode(format!("{lead}{value}")),
        hex.to_uppercase(),
        hex,
        percent(true),
        percent(false),
        systemd,
        json[1..json.len() - 1].to_owned(),
        serde_json::to_string(&json).unwrap(),
        spread("\x1b[1;31m"),
        spread("\\x1b[0m"),
        // A space at a line break is indistinguishable from indentation.
        if value.contains(' ') { value.to_owned() } else { spread("\n  ") },
        spread("\0"),
        printable(&spread("\x1b[K")).into_owned(),
    ]
}

/// The longest stretch of `value` that is in `text`.
fn longest(value: &str, text: &str) -> usize {
    let value = value.as_bytes();
    let has = |len: usize| value.windows(len).any(|part| text.as_bytes().windows(len).any(|there| there == part));
    (1..=value.len()).take_while(|&len| has(len)).last().unwrap_or(0)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(200) })]

    #[test]
    fn cleaning_is_idempotent(text in text(), value in secret(), short in "[a-z\\[\\]\"]{6,9}") {
        let redactor = redactor_with(&[&value, &short]);
        let text = format!("{text}{value}{text}{short}");
        let once = redactor.clean(&text).into_owned();
        prop_assert_eq!(redactor.clean(&once), once.as_str());
    }

    #[test]
    fn no_disguise_hides_a_value(before in "[ -~]{0,8}", after in "[ -~]{0,8}", value in secret(), lead in "[a-z]{0,3}") {
        prop_assume!(!before.contains(['\\', '%']));
        let redactor = redactor_with(&[&value]);
        for disguised in disguises(&value, &lead) {
            let text = format!("{before}{disguised}{after}");
            for text in [text.clone(), printable(&text).into_owned()] {
                let clean = redactor.clean(&text);
                prop_assert!(clean.contains(REDACTED), "{:?} of {:?}", clean, text);
                let left = longest(&disguised, &clean.replace(REDACTED, "\u{0}"));
                prop_assert!(left < 16 || disguised.len() > 6 * value.len(), "{} of {:?} are left: {:?}", left, text, clean);
            }
        }
    }

    #[test]
    fn json_stays_json(texts in prop::collection::vec(text(), 1..4), value in secret(), short in "[ -~]{6,9}", n in 0u64..u64::MAX) {
        let redactor = redactor_with(&[&value, &short]);
        let document = serde_json::json!({ "a": texts, value.clone(): [n, format!("x{value}"), value], "token": short, "n": n });
        for json in [document.to_string(), serde_json::to_string_pretty(&document).unwrap(), printable_json(&document.to_string()).into_owned()] {
            let clean = redactor.clean(&json).into_owned();
            let back: serde_json::Value = serde_json::from_str(&clean).map_err(|error| TestCaseError::fail(format!("{error}: {clean}")))?;
            prop_assert_eq!(&back["n"], &document["n"]);
            prop_assert!(!clean.contains(&value));
            prop_assert_eq!(redactor.clean(&clean), clean.as_str());
        }
        let lines = format!("{document}\n{document}\n");
        for line in redactor.clean(&lines).lines() {
            prop_assert!(serde_json::from_str::<serde_json::Value>(line).is_ok(), "{}", line);
        }
    }

    #[test]
    fn ordinary_hex_stays(digits in "[0-9a-f]{64}", secret in "[0-9a-f]{64}") {
        let redactor = redactor_with(&[&secret]);
        let line = format!("pulled image@sha256:{digits} at {}", &digits[..40]);
        prop_assert_eq!(redactor.clean(&line), line.as_str());
    }
}
