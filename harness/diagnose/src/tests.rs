use std::io::Write as _;

use camino::Utf8Path;
use verdict::Outcome;

use super::*;

fn catalogue() -> Catalogue {
    verdict::shipped::catalogue().unwrap()
}

const FM2: &str = "Nov 21 02:44:00 server-2 k3s[532]: time=\"2026-11-21T02:44:00Z\" level=fatal msg=\"starting kubernetes: preparing server: bootstrap data already found and encrypted with different token\"\n";

fn gz(bytes: &[u8]) -> Vec<u8> {
    let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    out.write_all(bytes).unwrap();
    out.finish().unwrap()
}

fn zst(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 3).unwrap()
}

fn tar_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut out = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        out.append_data(&mut header, name, *bytes).unwrap();
    }
    out.into_inner().unwrap()
}

fn zip_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut out = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in files {
        let method = if bytes.len() % 2 == 0 { zip::CompressionMethod::Stored } else { zip::CompressionMethod::Zstd };
        out.start_file(*name, zip::write::SimpleFileOptions::default().compression_method(method)).unwrap();
        out.write_all(bytes).unwrap();
    }
    out.finish().unwrap().into_inner()
}

fn read(name: &str, bytes: &[u8]) -> Result<Diagnosis, Error> {
    diagnose_bytes(name, bytes, &catalogue(), &Limits::default())
}

/// Id and notes, or the error.
fn show(name: &str, bytes: &[u8]) -> String {
    match read(name, bytes) {
        Ok(d) => format!("{} {} {:?}", d.verdict.id.unwrap_or_else(|| "-".to_owned()), d.logs.len(), d.notes),
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn every_wrapping_gives_the_same_answer() {
    let text = FM2.as_bytes();
    let utf16: Vec<u8> = [0xff, 0xfe].into_iter().chain(FM2.encode_utf16().flat_map(u16::to_le_bytes)).collect();
    let tar = tar_of(&[("a/server-2/journal.log", text)]);
    let long = format!("{}/server-2/journal.log", "deep/".repeat(40));
    let cases: [(&str, Vec<u8>); 15] = [
        ("plain", text.to_vec()),
        ("line ends of old Macs", FM2.replace('\n', "\r").into_bytes()),
        ("utf-16", utf16.clone()),
        ("utf-16 without its mark", utf16[2..].to_vec()),
        ("gz", gz(text)),
        ("gz of utf-16", gz(&utf16)),
        ("zst", zst(text)),
        ("two gzip members", [gz(b"x\n"), gz(text)].concat()),
        ("tar", tar.clone()),
        ("tar.gz", gz(&tar)),
        ("tar.zst", zst(&tar)),
        ("zip", zip_of(&[("server-2/journal.log", text)])),
        ("tar.gz in zip", zip_of(&[("x.bin", &[0; 64]), ("art.tgz", &gz(&tar))])),
        ("zip in tar", tar_of(&[("logs.zip", &zip_of(&[("server-2.log.gz", &gz(text))]))])),
        ("tar with a long name", tar_of(&[(&long, text)])),
    ];
    for (what, bytes) in cases {
        let got = read("input", &bytes).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(got.verdict.id.as_deref(), Some("FM-2"), "{what}: {:?}", got.notes);
        assert_eq!(got.verdict.node.as_deref(), Some("server-2"), "{what}");
        assert_eq!(got.logs.len(), 1, "{what}: {:?}", got.logs);
    }
}

#[test]
fn a_log_that_was_copied_from_a_screen_gives_the_same_answer() {
    let log = format!("one\ntwo\n{FM2}three\n");
    let each = |before: &dyn Fn(usize) -> String| -> String {
        log.lines().enumerate().map(|(index, line)| format!("{}{line}\n", before(index + 1))).collect()
    };
    for (what, copy) in [
        ("cat -n", each(&|number| format!("{number:6}\t"))),
        ("an editor", each(&|number| format!("{number:4} | "))),
        ("a CI's page", each(&|number| number.to_string())),
        ("a mail", each(&|_| "> ".to_owned())),
        ("a list", each(&|_| "    ".to_owned())),
        ("a chat", log.replace(' ', "\u{a0}")),
        ("a browser", format!("<!DOCTYPE html>\n<pre>\n{log}")),
    ] {
        let got = read("input", copy.as_bytes()).unwrap();
        let id = got.verdict.id.as_deref();
        let node = got.verdict.node.as_deref();
        assert_eq!((id, node), (Some("FM-2"), Some("server-2")), "{what}: {copy}");
        assert_eq!(got.notes.iter().any(|note| note.contains("the input is a web page")), what == "a browser");
    }
}

#[test]
fn bad_input_gets_an_answer_or_a_clear_error() {
    let intact = gz(format!("{}{FM2}", "filler line\n".repeat(50_000)).as_bytes());
    let early = gz(format!(
        "{FM2}{}",
        (0..40_000).map(|n: u32| format!("{}\n", n.wrapping_mul(2_654_435_761))).collect::<String>()
    )
    .as_bytes());
    let zstd = zst(FM2.repeat(2000).as_bytes());
    let three = zip_of(&[("b.zip", &zip_of(&[("c.zip", &zip_of(&[("d.log", FM2.as_bytes())]))]))]);
    let mut corrupt_zip = zip_of(&[("a.log", FM2.as_bytes()), ("b.log", b"even")]);
    let end = corrupt_zip.len() - 30;
    corrupt_zip[end..].fill(0xee);
    assert_eq!(show("e", b""), "error: nothing to read: the input is empty");
    assert_eq!(show("e.gz", &gz(b"")), "error: nothing to read: the input is empty");
    assert!(show("x.gz", &intact[..12]).starts_with("error: nothing to read:\nx.gz: truncated: "));
    assert!(
        show("x.gz", &early[..early.len() / 2]).starts_with("FM-2 1 [\"x.gz: truncated: "),
        "what stands before is read"
    );
    assert!(show("x.gz", &intact[..intact.len() - 9]).contains("x.gz: truncated: "));
    assert!(show("x.zst", &zstd[..zstd.len() - 3]).contains("x.zst: truncated: "));
    assert!(show("prog", b"\x7fELF\x02\x01").ends_with("prog: skipped: it is an executable"));
    assert!(show("zeros", &[0; 4096]).ends_with("zeros: skipped: it is binary"));
    assert!(show("a.xz", b"\xfd7zXZ\x00\x00").contains("try: xz -dc FILE | harness diagnose -"));
    assert!(show("a.zip", &three).ends_with("c.zip: skipped: archives are nested too deeply"));
    assert!(show("a.zip", &corrupt_zip).starts_with("error: nothing to read:\na.zip: skipped: "));
    assert!(show("a.tar", &tar_of(&[("x.log", FM2.as_bytes())])[..700]).starts_with("FM-2 1"), "a tar cut in a file");
    assert!(show("gz3", &gz(&gz(&gz(FM2.as_bytes())))).ends_with("gz3: skipped: compressed more than 2 times"));
    let noise = show("noise", b"\xc3\x28\xff\xfe\x80 caf\xe9 \x1b[31m\r\n");
    assert!(noise.starts_with("- 1 [\"some characters are shown as \u{fffd} "), "{noise}");
}

#[test]
fn a_line_of_ten_megabytes_is_read() {
    let mut line = vec![b'x'; 10 << 20];
    line.extend_from_slice(b" level=fatal msg=\"bootstrap data already found and encrypted with different token\"\n");
    assert!(show("long.log", &line).starts_with("FM-2 1"), "{}", show("long.log", &line));
}

#[test]
fn decompression_bombs_are_cut_off() {
    let limits = Limits {
        expanded_bytes_max: 8 << 20,
        ratio_from_bytes: 1 << 20,
        ratio_max: 1100,
        spool_bytes_max: 2 << 20,
        files_max: 5,
        index_bytes_max: 2000,
        ..Limits::default()
    };
    let run = |name: &str, bytes: &[u8]| match diagnose_bytes(name, bytes, &catalogue(), &limits) {
        Ok(d) => (d.logs.iter().map(|l| l.bytes).sum::<u64>(), d.notes.join("|")),
        Err(error) => (0, error.to_string()),
    };
    let filler = b"all is well\n".repeat(4 << 20);
    let (read, notes) = run("bomb.zst", &zst(&filler));
    assert!(read < 9 << 20 && (notes.contains("bomb") || notes.contains("more than 8 MiB")), "{read} {notes}");
    let (read, notes) = run("bomb.gz.gz", &gz(&gz(&filler)));
    assert!(read < 9 << 20 && !notes.is_empty(), "{read} {notes}");
    let (_, notes) = run("big.tar.gz", &gz(&tar_of(&[("a.log", &filler[..4 << 20])])));
    assert!(notes.contains("larger than 2 MiB"), "{notes}");
    let many: Vec<(String, &[u8])> = (0..9).map(|n| (format!("{n}.log"), &b"x\n"[..])).collect();
    let many: Vec<(&str, &[u8])> = many.iter().map(|(name, bytes)| (name.as_str(), *bytes)).collect();
    let (read, notes) = run("many.zip", &zip_of(&many));
    assert!(read == 10 && notes.contains("more than 5 files"), "{read} {notes}");
    let inner = zip_of(&[("a.txt", b""), ("b.txt", b""), ("c.txt", b"")]);
    let outer = zip_of(&[("1.zip", &inner), ("2.zip", &inner), ("3.zip", &inner)]);
    let (_, notes) = run("nested.zip", &outer);
    assert!(notes.contains("2.zip/a.txt: checked 5 files; skipped the rest"), "{notes}");
    // Archive members do not use up the limit for the files next to the archive.
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("a.zip"), &outer).unwrap();
    std::fs::write(dir.path().join("b.log"), FM2).unwrap();
    let got = diagnose(&[Input::Path(dir.path().to_owned())], &catalogue(), &limits).unwrap();
    assert_eq!((got.logs.len(), got.verdict.id.as_deref()), (1, Some("FM-2")), "{:?}", got.notes);
    let names: Vec<String> = (0..60).map(|n| format!("{n}-{}.log", "n".repeat(60))).collect();
    let wide: Vec<(&str, &[u8])> = names.iter().map(|name| (name.as_str(), &b"x\n"[..])).collect();
    assert!(
        run("wide.zip", &zip_of(&wide)).1.contains("table of contents is too large"),
        "{:?}",
        run("wide.zip", &zip_of(&wide))
    );
}

#[test]
fn archive_names_are_sanitized_and_links_skipped() {
    let tar = tar_of(&[("server-2/a\u{1b}[2J.log", FM2.as_bytes())]);
    let got = read("t.tar", &tar).unwrap();
    assert_eq!(got.logs[0].name, "t.tar/server-2/a?[2J.log");
    // A link is not followed, a device not read.
    let mut out = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_size(0);
    out.append_link(&mut header, "journal.log", "/etc/passwd").unwrap();
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Char);
    header.set_size(0);
    header.set_cksum();
    out.append_data(&mut header, "dev", &b""[..]).unwrap();
    let text = read("l.tar", &out.into_inner().unwrap()).unwrap_err().to_string();
    assert!(text.contains("1 links were not followed") && text.contains("skipped 1 sparse or special files"), "{text}");
}

#[test]
fn a_file_that_is_there_twice_is_read_once() {
    let dir = tempfile::tempdir().unwrap();
    let log = format!("{}{FM2}", "all is well\n".repeat(1000));
    for name in ["a/server-2.log", "b/copy.log", "b/other.log"] {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, if name == "b/other.log" { format!("{log}more\n") } else { log.clone() }).unwrap();
    }
    let inputs = [Input::Path(dir.path().to_owned()), Input::Path(dir.path().join("a/server-2.log"))];
    let got = diagnose(&inputs, &catalogue(), &Limits::default()).unwrap();
    assert_eq!(got.logs.len(), 2, "{:?}", got.logs);
    assert_eq!(
        got.notes
            .iter()
            .filter(|note| note.contains(": skipped: identical to ") && note.ends_with("a/server-2.log"))
            .count(),
        2,
        "{:?}",
        got.notes
    );
}

/// Two nodes that begin alike and end differently, in files of one size.
#[test]
fn files_that_differ_after_their_beginning_are_both_read() {
    let dir = tempfile::tempdir().unwrap();
    let quiet = "all is well\n".repeat(1000);
    fs::write(dir.path().join("server-1.log"), format!("{quiet}{}\n", " ".repeat(FM2.len() - 1))).unwrap();
    fs::write(dir.path().join("server-2.log"), format!("{quiet}{FM2}")).unwrap();
    let got = diagnose(&[Input::Path(dir.path().to_owned())], &catalogue(), &Limits::default()).unwrap();
    assert_eq!((got.logs.len(), got.notes.len()), (2, 0), "{:?}", got.notes);
    assert_eq!(got.verdict.id.as_deref(), Some("FM-2"), "what only the second says is found");
}

#[test]
fn input_names_keep_only_two_parent_folders() {
    let name_of = |path: &str| names_of(&[Path::new(path)]).remove(0);
    assert_eq!(name_of("/home/ci/agent-1/work/job/out/k3s.log"), "job/out/k3s.log");
    assert_eq!(name_of("../server-1/journal.log"), "server-1/journal.log");
    assert_eq!(name_of("./k3s.log"), "k3s.log");
}

#[test]
fn inputs_with_the_same_name_are_disambiguated() {
    let dir = tempfile::tempdir().unwrap();
    let folders = ["monday/logs", "tuesday/logs", "other"].map(|name| dir.path().join(name));
    folders.iter().for_each(|folder| fs::create_dir_all(folder).unwrap());
    let paths: Vec<&Path> = folders.iter().map(std::path::PathBuf::as_path).collect();
    assert_eq!(names_of(&paths), ["monday/logs", "tuesday/logs", "other"]);
    assert_eq!(names_of(&[paths[2], paths[2]]).len(), 2, "the same twice");
}

#[test]
fn an_archive_beside_its_own_files_is_read_once() {
    let dir = tempfile::tempdir().unwrap();
    let log = format!("{}{FM2}", "all is well\n".repeat(1000));
    fs::create_dir(dir.path().join("server-1")).unwrap();
    fs::write(dir.path().join("server-1/k3s.log"), &log).unwrap();
    let files = [("server-1/k3s.log", log.as_bytes()), ("server-2/k3s.log", log.as_bytes())];
    fs::write(dir.path().join("artifacts.zip"), zip_of(&files)).unwrap();
    let got = diagnose(&[Input::Path(dir.path().to_owned())], &catalogue(), &Limits::default()).unwrap();
    let read: Vec<&str> = got.logs.iter().map(|log| log.name.split_once('/').unwrap().1).collect();
    assert_eq!(read, ["artifacts.zip/server-2/k3s.log", "server-1/k3s.log"]);
    assert!(
        got.notes.iter().any(|note| note.ends_with("artifacts.zip: skipped 1 file also present in unpacked form")),
        "{:?}",
        got.notes
    );
}

/// A job log reports success, next to a failing log that is skipped or only partly read.
#[test]
fn nothing_is_healthy_beside_a_log_that_was_not_read() {
    let failed = format!("{}leaderelection lost\nERROR: Job failed: exit code 1\n", "all is well\n".repeat(9_000));
    let packed = gz(failed.as_bytes());
    let xz = [b"\xfd7zXZ\x00", &packed[..]].concat();
    let outcome = |name: &str, bytes: &[u8], limits: &Limits| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("job.log"), "Job succeeded\n").unwrap();
        fs::write(dir.path().join(name), bytes).unwrap();
        let got = diagnose(&[Input::Path(dir.path().to_owned())], &catalogue(), limits).unwrap();
        (got.verdict.outcome, got.notes.len())
    };
    let all = Limits::default();
    let one = Limits { files_max: 1, ..Limits::default() };
    let nested = zip_of(&[("b.zip", &zip_of(&[("c.zip", &zip_of(&[("d.log", failed.as_bytes())]))]))]);
    for (name, bytes, limits) in [
        ("server-1.log.xz", &xz[..], &all),
        ("server-1.log.gz", &packed[..packed.len() / 2], &all),
        ("server-1.tar", &tar_of(&[("a", b"a"), ("b", failed.as_bytes())])[..1500], &all),
        ("server-1.zip", &nested, &all),
        ("server-1.zip", &zip_of(&[("a", b"a")])[..30], &all),
        ("server-1.log", failed.as_bytes(), &one),
    ] {
        assert_eq!(outcome(name, bytes, limits), (Outcome::NothingRecognised, 1), "{name}");
    }
    assert_eq!(outcome("screen.png", b"\x89PNG\r\n", &all), (Outcome::Healthy, 1), "a picture is no log");
    assert_eq!(outcome("other.log", b"all is well\n", &all), (Outcome::Healthy, 0));
}

/// The job of a run that passed may have failed after it.
#[test]
fn a_run_that_passed_hides_no_other_log() {
    let dir = tempfile::tempdir().unwrap();
    let run = dir.path().join("runs/r1");
    fs::create_dir_all(run.join("nodes/server-2")).unwrap();
    fs::write(run.join("verdict.json"), r#"{"run":"r1","passed":true}"#).unwrap();
    fs::write(run.join("nodes/server-2/journal.log"), FM2).unwrap();
    let outcome = |job: &str| {
        fs::write(dir.path().join("job.log"), job).unwrap();
        diagnose(&[Input::Path(dir.path().to_owned())], &catalogue(), &Limits::default()).unwrap().verdict.outcome
    };
    assert_eq!(outcome("all is well\n"), Outcome::Passed);
    assert_eq!(outcome("the upload failed\nERROR: Job failed: exit code 1\n"), Outcome::Failed);
    // An unread log may hide a failure, unless it belongs to the run that passed.
    fs::write(run.join("nodes/server-2/console.log"), b"\xfd7zXZ\x00").unwrap();
    assert_eq!(outcome("all is well\n"), Outcome::Passed);
    fs::write(dir.path().join("other.log"), b"\xfd7zXZ\x00").unwrap();
    assert_eq!(outcome("all is well\n"), Outcome::NothingRecognised);
}

/// A job's log shows a failure that its scenario expects. The job may still fail.
#[test]
fn expected_failure_neither_fails_nor_excuses_a_job() {
    let expected = ("r2", r#"{"chain":["k3s ended"]}"#);
    for runs in [&[expected][..], &[("r1", "null"), expected]] {
        let dir = tempfile::tempdir().unwrap();
        for (name, failure) in runs {
            let run = dir.path().join(name);
            fs::create_dir(&run).unwrap();
            let verdict = format!(r#"{{"run":"{name}","passed":true,"failure":{failure}}}"#);
            fs::write(run.join("verdict.json"), verdict).unwrap();
        }
        let outcome = |end: &str| {
            fs::write(dir.path().join("job.log"), format!("{FM2}{end}")).unwrap();
            diagnose(&[Input::Path(dir.path().to_owned())], &catalogue(), &Limits::default()).unwrap().verdict.outcome
        };
        assert_eq!(outcome(""), Outcome::Passed, "{runs:?}");
        assert_eq!(outcome("the upload failed\nERROR: Job failed: exit code 1\n"), Outcome::Failed, "{runs:?}");
    }
}

#[test]
fn more_files_are_read_than_can_be_open_at_a_time() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let dir = tempfile::tempdir().unwrap();
    let inputs: Vec<Input> = (0..300).map(|n| Input::Path(dir.path().join(format!("{n}.log")))).collect();
    for input in &inputs {
        let Input::Path(path) = input else { continue };
        fs::write(path, "all is well\n").unwrap();
    }
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 256, most).unwrap();
    assert_eq!(diagnose(&inputs, &catalogue(), &Limits::default()).unwrap().logs.len(), 300);
}

#[test]
fn a_line_is_picked_by_the_number_that_a_diagnosis_shows() {
    let dir = tempfile::tempdir().unwrap();
    let path = Utf8Path::from_path(dir.path()).unwrap().join("job.log");
    let text = "one\ntwo\nthe switch refused the trunk\n";
    let utf16: Vec<u8> = "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let pick = |bytes: &[u8], line| {
        fs::write(&path, bytes).unwrap();
        lines_of(&path, &[line], &catalogue()).map(|picked| picked.name).map_err(|error| match error {
            DraftError::Diagnose(source) => source.to_string(),
            error => error.to_string().replace(path.as_str(), "LOG"),
        })
    };
    let zipped = zip_of(&[("job.log", text.as_bytes())]);
    for bytes in
        [text.as_bytes(), &gz(text.as_bytes()), &gz(&utf16), &utf16, text.replace('\n', "\r").as_bytes(), &zipped]
    {
        assert_eq!(pick(bytes, 3).as_deref(), Ok("the switch refused the trunk"));
    }
    assert_eq!(pick(&gz(text.as_bytes()), 4).unwrap_err(), "LOG has no line 4");
    assert!(pick(b"\xfd7zXZ\x00", 1).unwrap_err().contains("it is xz-compressed"));
    let two = zip_of(&[("a.log", text.as_bytes()), ("b.log", text.as_bytes())]);
    assert_eq!(pick(&two, 3).unwrap_err(), "LOG contains 2 logs: specify the one that contains the line");
}

/// Mutates real inputs with a fixed seed, 20,000 times (or 100 times `HARNESS_FUZZ_BATCHES`, which
/// `ci/test fuzz` raises). None may cause a panic or an endless loop.
#[test]
fn damaged_inputs_do_no_harm() {
    let batches = std::env::var("HARNESS_FUZZ_BATCHES").map_or(200, |text| text.parse::<u32>().unwrap());
    let catalogue = catalogue();
    let seeds: Vec<Vec<u8>> = vec![
        FM2.as_bytes().to_vec(),
        b"2026-11-21 02:10:46.665 W | rafthttp: health check for peer 8e9e05c52164694d could not connect: dial tcp\n".to_vec(),
        b"{\"level\":\"warn\",\"ts\":\"2026-11-21T02:32:37Z\",\"msg\":\"lost leader\"}\n{\"MESSAGE\":[112,97,110],\"_PID\":\"1\"}\n".to_vec(),
        b"__REALTIME_TIMESTAMP=1795228957000000\n_HOSTNAME=server-1\nMESSAGE=k3s.service: Main process exited, code=exited, status=1/FAILURE\n\n".to_vec(),
        b"F1121 02:44:00.872970       1 server.go:205] leaderelection lost\ngoroutine 1 [running]:\nmain.main()\n\t/go/x.go:1 +0x1\n".to_vec(),
        [0xff, 0xfe].into_iter().chain("login: leaderelection lost\n".encode_utf16().flat_map(u16::to_le_bytes)).collect(),
        gz(FM2.as_bytes()),
        zst(FM2.as_bytes()),
        tar_of(&[("server-1/x.log", FM2.as_bytes())])[..1100].to_vec(),
        zip_of(&[("server-1/x.log", FM2.as_bytes())]),
    ];
    let mut random = fastrand::Rng::with_seed(1);
    let mut next = move |below: usize| random.usize(..below.max(1));
    let limits = Limits::default();
    for batch in 0..batches {
        // A hundred inputs share a session, so that line parsing runs often, and archives and verdicts rarely.
        let mut session = Session::new(&catalogue, &limits);
        for _ in 0..100 {
            // Archives need a temporary file each: every twentieth batch has them.
            let kinds = if batch % 20 == 0 { seeds.len() } else { 8 };
            let mut bytes = seeds[next(kinds)].clone();
            for _ in 0..next(5) {
                let at = next(bytes.len());
                match next(5) {
                    0 => bytes[at] = u8::try_from(next(256)).unwrap(),
                    1 => bytes[at] ^= 1 << next(8),
                    2 => bytes.truncate(at.max(1)),
                    3 => bytes.insert(at, b"\n\0\"\\{[<%="[next(9)]),
                    _ => {
                        let end = (at + next(40)).min(bytes.len());
                        let piece = bytes[at..end].to_vec();
                        bytes.splice(at..at, piece);
                    }
                }
            }
            session.read_member("server-1/fuzz.log", Source::Stream(&mut &*bytes), Nesting::default());
        }
        let _ = session.conclude();
    }
}

#[test]
fn a_mode_is_drafted_from_a_line_of_the_log_and_not_from_a_folded_one() {
    let dir = tempfile::tempdir().unwrap();
    let log = camino::Utf8Path::from_path(dir.path()).unwrap().join("job.log");
    std::fs::write(&log, "Error: no lease after 2s\nError: no lease after 9s\n").unwrap();
    let picked = crate::lines_of(&log, &[], &verdict::shipped::catalogue().unwrap()).unwrap();
    assert_eq!(picked.lines, [(2, "Error: no lease after 9s".to_owned())]);
}

#[test]
fn the_diagnosis_of_a_run_begins_with_the_journal_of_the_failed_node() {
    let line = |node: &str, level: &str, message: &str| {
        format!("2026-11-21T02:44:00+0000 {node} k3s[7]: time=\"2026-11-21T02:44:00Z\" level={level} msg={message:?}\n")
    };
    let of_agent = line("agent-1", "info", "Waiting to retrieve agent configuration: invalid node label").repeat(3);
    let of_server = line("server-1", "error", "Failed to close a tunnel: broken pipe");

    for failure in [r#""node":"agent-1""#, r#""k3s_reasons":[{"node":"agent-1","message":"invalid node label"}]"#] {
        let report = format!(r#"{{"run":"r1","passed":false,"context":{{"health":"failed",{failure}}}}}"#);
        let run = zip_of(&[
            ("r1/verdict.json", report.as_bytes()),
            ("r1/nodes/agent-1/console.log", b"error: no suitable video mode\n"),
            ("r1/nodes/agent-1/journal.log", of_agent.as_bytes()),
            ("r1/nodes/server-1/journal.log", of_server.as_bytes()),
        ]);

        let shown = read("run.zip", &run).unwrap().verdict.last_words.unwrap();

        assert!(shown.origin.ends_with("agent-1/journal.log"), "{shown:?}");
        assert!(shown.headline.unwrap().text.contains("invalid node label"));
    }
}

#[test]
fn a_recorded_prewarm_rules_out_fm_4_on_its_own_node() {
    let measured = b"2026-11-21T02:40:00.000000Z prewarm: connected to 10.0.0.1:6443: tcp 4 ms, tls 39 ms\n";
    let journal = b"2026-11-21T02:44:00+0000 a k3s[7]: level=error msg=\"failed to get CA certs: i/o timeout\"\n";

    for (file, expected) in [("r1/nodes/a/harness.log", None), ("r1/nodes/b/harness.log", Some("FM-4"))] {
        let run = zip_of(&[
            ("r1/verdict.json", br#"{"run":"r1","passed":false}"#),
            ("r1/nodes/a/journal.log", journal),
            (file, measured),
        ]);

        assert_eq!(read("run.zip", &run).unwrap().verdict.id.as_deref(), expected);
    }
}
