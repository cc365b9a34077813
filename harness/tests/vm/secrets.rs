//! A guest prints the cluster's secrets in many encodings. No record or output of the run may contain them.
//!
//! The search has code of its own, not the redactor's. Every text is read as it is, without colours and line breaks, decoded from
//! percent- and backslash-escapes, from base64 and from hex, and no sixteen characters in a row of a secret may be in it.

use std::collections::HashSet;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::text::printable::printable;
use support::text::redact::{Redactor, Secret};

use crate::lab::{Bench, ONE_SERVER, Started};

const PIECE_BYTES: usize = 16;
const MIRROR_PASSWORD: &str = "hunter2-of-the-mirror";
const DIGEST: &str = "sha256:9b8d3f0e6a5c4b7a8190f2e3d4c5b6a70123456789abcdeffedcba9876543210";

/// A script for the guest. It reads the secrets, and prints each in ten disguises on the console, in the kernel's log and in the
/// journal. It leaves them where evidence is collected, and ends with a line that ends the run and is quoted in the verdict.
const LEAK_SCRIPT: &str = r#"
T=$(cat $R/var/lib/rancher/k3s/server/token); H=${T%%::*}; H=${H#K10}; P=${T##*:}
K=$(sed -n 's/ *client-key-data: //p' $R/etc/rancher/k3s/k3s.yaml)
say() { printf '%s\n' "$1" >>$R/dev/ttyS0; printf '<5>leak: %.900s\n' "$1" >>$R/dev/kmsg; printf '%s\n' "$1" | systemd-cat -t leak; logger -t leak -- "$1"; }
esc=$(printf '\033')
for S in "$T" "$H" "$P" "server:$P" "$K"; do
  say "got $S here"
  say "token: $S"
  say "{\"level\":\"info\",\"msg\":\"a \\\"quoted\\\" $(printf %s "$S" | sed 's#/#\\/#g')\",\"n\":1}"
  say "$(printf %s "$S" | base64 -w0)"
  say "$(printf %s "xy$S" | base64 -w0 | tr '+/' '-_')"
  printf %s "$S" | base64 | while read -r line; do say "$line"; done
  printf %s "$S" | base64 >>$R/dev/ttyS0
  say "at https://h/?q=$(printf %s "$S" | sed 's/:/%3A/g; s#/#%2f#g; s/+/%2B/g; s/=/%3d/g')"
  say "$(printf %s "$S" | sed "s/....../&$esc[31m/g")$esc[0m"
  say "$(printf %s "$S" | od -An -tx1 | tr -d ' \n')"
  say "$(printf %s "$S" | od -An -tx1 | tr -d ' \n' | tr a-f A-F)"
  say "pulled DIGEST too"
done
for S in "$T" "$P"; do
  systemd-run --quiet --unit="leak-$(systemd-escape -- "$S")" -- sh -c "echo in a unit: $S; exit 3"
  touch "$R/var/lib/rancher/k3s/server/$S"
done
printf %s "$K" | base64 -d >>$R/dev/ttyS0; printf %s "$K" | base64 -d | systemd-cat -t leak
mkdir -p $R/etc/rancher/k3s/config.yaml.d; printf 'token: %s\nother: %s\n' "$T" "$P" >$R/etc/rancher/k3s/config.yaml.d/leak.yaml
journalctl --sync
logger -t k3s -- "panic: $T $P: bootstrap data already found and encrypted with different token"
"#;

/// All pieces of [`PIECE_BYTES`] bytes that the secrets have. No message of this test shows them.
struct Secrets {
    pieces: HashSet<Vec<u8>>,
}

impl Secrets {
    fn new(values: &[&[u8]]) -> Self {
        let pieces = values.iter().flat_map(|value| value.windows(PIECE_BYTES)).map(<[u8]>::to_vec);
        let cases = pieces.flat_map(|piece| [piece.to_ascii_uppercase(), piece.to_ascii_lowercase(), piece]);
        Self { pieces: cases.collect() }
    }

    /// The readings of a text in which a piece of a secret was found: as it is, in base64 or in hex.
    fn in_text(&self, text: &[u8]) -> Vec<&'static str> {
        let plain = without_colours(text);
        let joined: Vec<u8> =
            plain.split(|&byte| byte == b'\n').flat_map(|line| line.trim_ascii_start().to_vec()).collect();
        let decoded = unescaped(&joined);
        let mut readings = vec![("as it is", text.to_vec())];
        for text in [&plain, &joined, &decoded] {
            readings
                .extend(runs(text, |byte| sextet(byte).is_some()).into_iter().map(|run| ("in base64", base64(&run))));
            readings.extend(runs(text, |byte| byte.is_ascii_hexdigit()).into_iter().map(|run| ("in hex", hex(&run))));
        }
        readings.extend([("without colours", plain), ("over lines", joined), ("escaped", decoded)]);
        let has = |text: &[u8]| text.windows(PIECE_BYTES).any(|piece| self.pieces.contains(piece));
        let mut found: Vec<_> = readings.iter().filter(|(_, text)| has(text)).map(|(reading, _)| *reading).collect();
        found.dedup();
        found
    }
}

/// The text without CSI sequences, raw or shown as escapes, and without control characters but for line feeds.
fn without_colours(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = text;
    while let Some(&byte) = rest.first() {
        let escape = [&b"\x1b["[..], b"\\x1b[", b"\\u001b["].into_iter().find(|escape| rest.starts_with(escape));
        if let Some(escape) = escape {
            let end = rest[escape.len()..].iter().position(u8::is_ascii_alphabetic).unwrap_or(0);
            rest = &rest[(escape.len() + end + 1).min(rest.len())..];
            continue;
        }
        if byte == b'\n' || byte >= b' ' {
            out.push(byte);
        }
        rest = &rest[1..];
    }
    out
}

/// The text with `%3A`, `\x3a`, `\u003a`, `\n` and `\/` decoded.
fn unescaped(text: &[u8]) -> Vec<u8> {
    let code = |digits: Option<&[u8]>| u8::from_str_radix(std::str::from_utf8(digits?).ok()?, 16).ok();
    let mut out = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let decoded = match (text[at], text.get(at + 1)) {
            (b'%', _) => code(text.get(at + 1..at + 3)).map(|byte| (byte, 3)),
            (b'\\', Some(b'x')) => code(text.get(at + 2..at + 4)).map(|byte| (byte, 4)),
            (b'\\', Some(b'u')) => code(text.get(at + 4..at + 6)).map(|byte| (byte, 6)),
            (b'\\', Some(b'n')) => Some((b'\n', 2)),
            (b'\\', Some(&next)) => Some((next, 2)),
            _ => None,
        };
        let (byte, bytes) = decoded.unwrap_or((text[at], 1));
        if byte != b'\n' {
            out.push(byte);
        }
        at += bytes;
    }
    out
}

/// The runs of bytes that satisfy `of` and are long enough to contain a piece of a secret.
fn runs(text: &[u8], of: impl Fn(u8) -> bool) -> Vec<Vec<u8>> {
    text.split(|&byte| !of(byte)).filter(|run| run.len() > PIECE_BYTES).map(<[u8]>::to_vec).collect()
}

fn sextet(byte: u8) -> Option<u32> {
    Some(u32::from(match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' | b'-' => 62,
        b'/' | b'_' => 63,
        _ => return None,
    }))
}

/// Decodes base64 from each of the four places at which a quartet could begin, one after the other.
fn base64(run: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for from in 0..4 {
        for quartet in run[from..].chunks_exact(4) {
            let bits = quartet.iter().fold(0, |bits, &byte| bits << 6 | sextet(byte).unwrap());
            out.extend_from_slice(&bits.to_be_bytes()[1..]);
        }
    }
    out
}

/// Decodes hexadecimal digits from both places at which a byte could begin.
fn hex(run: &[u8]) -> Vec<u8> {
    let value = |digit: u8| u8::try_from(char::from(digit).to_digit(16).unwrap()).unwrap();
    (0..2)
        .flat_map(|from| {
            run[from..].chunks_exact(2).map(|pair| value(pair[0]) << 4 | value(pair[1])).collect::<Vec<_>>()
        })
        .collect()
}

#[test]
fn the_search_finds_planted_secrets() {
    let secret = b"53c9e67a622ef81491bd70196aafc222";
    let secrets = Secrets::new(&[secret]);
    for (text, reading) in [
        ("x 622ef81491bd70196a y", "as it is"),
        ("53c9e6\x1b[31m7a622ef\\x1b[0m81491bd", "without colours"),
        ("53c9e67a622e\n   f81491bd70", "over lines"),
        ("%35\\x339e67a622ef81491b", "escaped"),
        ("eHk1M2M5ZTY3YTYyMmVmODE0OTFiZDcwMTk2YWFmYzIyMg==", "in base64"),
        ("x353363396536376136323265663831343931", "in hex"),
    ] {
        assert!(secrets.in_text(text.as_bytes()).contains(&reading), "{text:?}");
    }
    assert!(secrets.in_text(DIGEST.as_bytes()).is_empty());
}

/// The same script and the same search, without a VM.
#[test]
fn every_disguise_the_guest_uses_is_seen_through() {
    let dir = tempfile::tempdir().unwrap();
    let (hash, password) =
        ("3f9a0c5be1d24786a0b9c8d7e6f5041322314455667788990011aabbccddeeff", "53c9e67a622ef81491bd70196aafc222");
    let token = format!("K10{hash}::server:{password}");
    let pem = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    };
    write("pem", &pem);
    let key = Command::new("base64").args(["-w0"]).arg(dir.path().join("pem")).output().unwrap().stdout;
    let key = String::from_utf8(key).unwrap();
    write("var/lib/rancher/k3s/server/token", &token);
    write("etc/rancher/k3s/k3s.yaml", &format!("    client-key-data: {key}\n"));
    for (name, does) in [
        ("systemd-cat", "cat"),
        ("logger", "shift 3; printf '%s\\n' \"$1\""),
        ("journalctl", ":"),
        ("systemd-escape", "printf %s \"$2\" | sed 's/-/\\\\x2d/g; s#/#-#g'"),
        ("systemd-run", "printf '%s\\n' \"$*\""),
    ] {
        let path = write(&format!("bin/{name}"), &format!("#!/bin/sh\n{does}\n"));
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }
    std::fs::create_dir(dir.path().join("dev")).unwrap();
    let path = format!("{}/bin:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let script = LEAK_SCRIPT.replace("DIGEST", DIGEST);
    let output = Command::new("sh").args(["-c", &script]).env("R", dir.path()).env("PATH", path).output().unwrap();
    let mut leaked = output.stdout;
    for file in ["dev/ttyS0", "dev/kmsg", "etc/rancher/k3s/config.yaml.d/leak.yaml"] {
        leaked.extend(std::fs::read(dir.path().join(file)).unwrap());
    }
    let leaked = String::from_utf8(leaked).unwrap();
    let secrets = of_cluster(&token, &key);
    assert!(secrets.in_text(leaked.as_bytes()).len() >= 5, "{}", String::from_utf8_lossy(&output.stderr));
    let redactor = Redactor::new();
    redactor.learn(Secret::join_token(&token)).unwrap();
    redactor.learn(Secret::private_key(&base64(key.trim_end_matches('=').as_bytes()))).unwrap();
    let before: String = leaked.lines().map(|line| printable(&redactor.clean(line)).into_owned() + "\n").collect();
    let after: String = leaked.lines().map(|line| redactor.clean(&printable(line)).into_owned() + "\n").collect();
    for clean in [redactor.clean(&leaked).into_owned(), before, after] {
        let left: Vec<&str> = clean.lines().filter(|line| !secrets.in_text(line.as_bytes()).is_empty()).collect();
        assert_eq!(left, Vec::<&str>::new());
        assert_eq!(secrets.in_text(clean.as_bytes()), Vec::<&str>::new(), "{clean}");
        assert_eq!(clean.matches(DIGEST).count(), leaked.matches(DIGEST).count());
    }
}

/// The secret parts of a cluster's token and key. The first and the last line of a key are the same for all keys, and so are the
/// 48 characters that every P-256 key begins with. `key` is base64 of the key's PEM form.
fn of_cluster(token: &str, key: &str) -> Secrets {
    let (hash, password) = token.strip_prefix("K10").and_then(|token| token.split_once("::server:")).unwrap();
    assert!(hash.len() == 64 && password.len() >= 32 && key.len() > 200, "these are no secrets");
    let pem = base64(key.trim_end_matches('=').as_bytes());
    let mut values = vec![token.as_bytes(), hash.as_bytes(), password.as_bytes(), &key.as_bytes()[104..key.len() - 48]];
    let mut lines = pem.split(|&byte| byte == b'\n').skip(1);
    values.extend([&lines.next().unwrap()[48..], lines.next().unwrap()]);
    values.push(MIRROR_PASSWORD.as_bytes());
    Secrets::new(&values)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn secrets_printed_by_a_guest_are_redacted_everywhere() {
    let bench = Bench::booted();
    bench.write("leak.yaml", &format!("{ONE_SERVER}settle_ms: 120000\n"));
    let base_url = format!("https://mirror:{MIRROR_PASSWORD}@mirror.invalid/k3s");
    let mut command = bench.harness(&[
        "run",
        "./leak.yaml",
        "--k3s",
        "standin",
        "--format",
        "json",
        "--k3s-base-url",
        &base_url,
        "-v",
    ]);
    let stderr = bench.path().join("stderr");
    command.stderr(File::create(&stderr).unwrap());
    let mut run = Started::new(command);
    run.wait_for_phase("settle");
    // `harness exec` passes every byte unchanged into a pipe.
    let read = |command: &str| String::from_utf8(bench.exec(command).stdout).unwrap().trim().to_owned();
    let token = read("cat /var/lib/rancher/k3s/server/token");
    let key = read("sed -n 's/ *client-key-data: //p' /etc/rancher/k3s/k3s.yaml");
    let secrets = of_cluster(&token, &key);
    let leak = bench.exec(&LEAK_SCRIPT.replace("DIGEST", DIGEST));
    let leak_stderr = String::from_utf8_lossy(&leak.stderr);
    assert!(leak.status.success() || leak_stderr.contains("connection"), "the guest did not tell: {leak_stderr}");
    let (code, events) = run.finish();
    bench.assert_clean();
    // The last line is the sign of a node that was not clean, for which the harness is to blame.
    assert_eq!(code, Some(4), "{:#}", bench.verdict());

    let dir = bench.newest_run();
    let mut texts: Vec<(String, Vec<u8>)> = files(&dir)
        .into_iter()
        .map(|path| (path.strip_prefix(&dir).unwrap().display().to_string(), std::fs::read(&path).unwrap()))
        .collect();
    texts.push(("names of files".to_owned(), format!("{:?}", files(&dir)).into_bytes()));
    texts.push((
        "standard output".to_owned(),
        events.iter().map(|event| format!("{event}\n")).collect::<String>().into_bytes(),
    ));
    texts.push(("standard error".to_owned(), std::fs::read(&stderr).unwrap()));
    let run_id = dir.file_name().unwrap().to_str().unwrap();
    for args in [
        vec!["diagnose", dir.to_str().unwrap()],
        vec!["diagnose", dir.to_str().unwrap(), "--json"],
        vec!["logs", "server-1", "--run", run_id],
        vec!["console", "server-1", "--run", run_id],
    ] {
        let output = bench.harness(&args).output().unwrap();
        texts.push((args[..1].join(" "), [output.stdout, output.stderr].concat()));
    }
    let leaks: Vec<String> = texts
        .iter()
        .map(|(name, text)| (name, secrets.in_text(text)))
        .filter(|(_, readings)| !readings.is_empty())
        .map(|(name, readings)| format!("{name}: {}", readings.join(", ")))
        .collect();
    assert_eq!(leaks, Vec::<String>::new());

    // The harmless text beside the secrets is kept, and `[redacted]` stands in place of the secrets.
    for file in ["nodes/server-1/journal.log", "nodes/server-1/console.log"] {
        let text = String::from_utf8_lossy(&std::fs::read(dir.join(file)).unwrap()).into_owned();
        assert!(text.contains(DIGEST), "{file} lost what is no secret");
        assert!(text.matches("[redacted]").count() > 40, "{file} lost what was said");
    }
    let collected = std::fs::read_to_string(dir.join("nodes/server-1/k3s.txt")).unwrap();
    assert!(collected.contains("other: [redacted]"), "{collected}");
    let verdict = bench.verdict().to_string();
    assert!(verdict.contains("encrypted with different token") && verdict.contains("[redacted]"), "{verdict}");
    let header = std::fs::read_to_string(dir.join("run.json")).unwrap();
    assert!(header.contains("https://mirror:[redacted]@mirror.invalid/k3s"), "{header}");
}
