//! Reads entire logs of any origin and passes the relevant lines to the classifier, in constant memory.
//!
//! Whole buffers are searched for the anchors of all signs at once, and only lines with an anchor are unwrapped and matched.
//! That is why goroutine dumps of 20,000 lines cost next to nothing.

use std::borrow::Cow;
use std::io::{self, BufRead, Read};

use encoding_rs_io::DecodeReaderBytes;

use crate::broken_lines;
use crate::classify::{Classifier, Fatal, Place};
use crate::dialect::grafana_json;
use crate::dialect::journal_export::{ExportEntry, export_entry};
use crate::dialect::line_prefix::without_margin;
use crate::dialect::text_wrapper::github_columns;
use crate::evidence::SourceKind;
use crate::go_panic;
use crate::last_words;
use crate::log_outcome::LogEnd;

/// Bytes searched at a time.
const BUFFER_BYTES: usize = 1 << 20;
/// Size of the buffer until a log turns out to be larger: most files of a folder are small.
const SMALL_BUFFER_BYTES: usize = 32 << 10;
/// A full buffer without a newline is searched as one line. This many bytes are carried over to the next buffer, so
/// that no match is split.
const OVERLAP_BYTES: usize = 512;

/// Anchors in addition to those of the signs: for messages that journald prints as byte arrays, and for lines in which
/// a host reports its name.
pub(crate) const EXTRA_ANCHORS: [&str; 5] =
    ["\"MESSAGE\":[", "\"MESSAGE\": [", "\"MESSAGE\" : [", "Hostname set to", " login: "];

/// Anchors for lines that start a job step.
pub(crate) const STEP_ANCHORS: [&str; 4] = ["##[group]Run ", "##[section]Starting: ", "[32;1m$ ", "TASK ["];

/// Statistics and metadata of a scanned log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scan {
    pub bytes: u64,
    pub lines: u64,
    /// Lines that passed the prefilter and were unwrapped and matched.
    pub examined: u64,
    /// Whether some of it was not text (NUL bytes).
    pub binary: bool,
    /// The node inferred from the file's folder or name.
    pub node: Option<String>,
    /// The program inferred from the file's name.
    pub source: SourceKind,
}

/// Infers from a path the node by folder (certain), the node by file name (a guess that lines may override), and the
/// program. `run-7/server-1/journal.log` is a journal of `server-1`.
fn infer(name: &str) -> (Option<String>, Option<String>, SourceKind) {
    let mut parts: Vec<&str> = name.split(['/', '\\']).filter(|p| !p.is_empty()).collect();
    let file = parts.pop().unwrap_or("");
    let stem = file.split('.').next().unwrap_or(file);
    let source = match stem {
        "qemu" | "qemu-stderr" | "qmp" => SourceKind::Qemu,
        "vde" | "switch" => SourceKind::Vde,
        "dhcp" => SourceKind::Dhcp,
        "harness" | "events" => SourceKind::Harness,
        "ssh" => SourceKind::Ssh,
        "dmesg" | "kernel" => SourceKind::Kernel,
        "etcd" => SourceKind::Etcd,
        _ => SourceKind::Unknown,
    };
    // A run folder of the harness has `nodes/NAME/`, whatever the scenario calls its nodes.
    let of_run = parts.iter().rev().take(2).collect::<Vec<_>>();
    let of_run = matches!(of_run[..], [_, &"nodes"]).then(|| (*of_run[0]).to_owned());
    let folder = of_run.or_else(|| parts.iter().rev().find(|p| is_node_name(p)).map(|p| (*p).to_owned()));
    // `server-1-journal.log`, `server-1.log`, `console-server-1.txt`
    let in_file = || {
        let tail: Vec<&str> = stem.split(['-', '_']).collect();
        tail.windows(2)
            .find_map(|w| is_node_name(&format!("{}-{}", w[0], w[1])).then(|| format!("{}-{}", w[0], w[1])))
            .or_else(|| tail.iter().find(|w| is_node_name(w)).map(|w| (*w).to_owned()))
    };
    (folder, in_file(), source)
}

/// `server-1`, `agent2`, `node_3`: a role and a number of at most three digits.
#[must_use]
pub fn is_node_name(name: &str) -> bool {
    let role = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let role_word = role.trim_end_matches(['-', '_']);
    (1..=3).contains(&(name.len() - role.len()))
        && ["server", "agent", "node", "worker", "master", "control", "controlplane", "machine"].contains(&role_word)
}

/// Reads a log to its end and feeds it to the classifier. `name` is the file's path as the user knows it.
///
/// Memory use is constant. Binary data, lines of any length and UTF-16 are handled on a best-effort basis.
///
/// # Errors
///
/// Fails only if `reader` does. The classifier has then observed everything read before the error.
pub fn scan_reader(name: &str, reader: impl BufRead, classifier: &mut Classifier) -> io::Result<Scan> {
    scan(name, decoded(reader)?, classifier)
}

/// Decodes a log into text with LF line endings, and strips line prefixes that were added by copying.
///
/// # Errors
///
/// Fails only if `reader` does.
pub fn decoded<'a>(mut reader: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
    // The size of a single read depends on where the log is stored, so detect the format from the entire first line.
    let mut first = Vec::new();
    reader.by_ref().take(BUFFER_BYTES as u64).read_until(b'\n', &mut first)?;
    let is_utf16 = first.starts_with(b"\xff\xfe") || first.starts_with(b"\xfe\xff");
    let is_of_old_mac = first.contains(&b'\r') && !first.ends_with(b"\n");
    let is_of_grafana = first.starts_with(grafana_json::BEGINNING);
    let text = io::Cursor::new(first).chain(reader);
    Ok(if is_utf16 {
        // PowerShell and WSL write UTF-16 with a byte order mark.
        without_margin(DecodeReaderBytes::new(text))
    } else if is_of_old_mac {
        without_margin(OldMacLines(text))
    } else if is_of_grafana {
        without_margin(grafana_json::Rows::new(text))
    } else {
        without_margin(text)
    })
}

/// Text whose lines end with a carriage return alone.
struct OldMacLines<R>(R);

impl<R: Read> Read for OldMacLines<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        buffer[..count].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(count)
    }
}

fn scan(name: &str, mut reader: impl Read, classifier: &mut Classifier) -> io::Result<Scan> {
    let (folder, file, source) = infer(name);
    let mut scanner = Scanner {
        name,
        classifier,
        folder: folder.clone(),
        file: file.clone(),
        scan: Scan { node: folder.or(file), source, ..Scan::default() },
        hostnames: Vec::new(),
        before: Vec::new(),
        failed: None,
        step: None,
    };
    scanner.classifier.begin_log();
    let mut first = true;
    let mut buffer = vec![0u8; SMALL_BUFFER_BYTES];
    let mut held = 0;
    loop {
        let count = match reader.read(&mut buffer[held..]) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                scanner.block(&buffer[..held]);
                scanner.finish(&buffer[..held]);
                return Err(error);
            }
        };
        held += count;
        scanner.scan.bytes += count as u64;
        if held == buffer.len() && held < BUFFER_BYTES {
            buffer.resize(BUFFER_BYTES, 0);
            continue;
        }
        if first && (count == 0 || held == buffer.len()) {
            scanner.classifier.learn_from(&buffer[..held]);
            first = false;
        }
        if count == 0 {
            scanner.block(&buffer[..held]);
            // The last line may have no line end.
            scanner.scan.lines += u64::from(held > 0 && buffer[held - 1] != b'\n');
            scanner.finish(&buffer[..held]);
            break;
        }
        if held < buffer.len() {
            continue;
        }
        let (end, keep_from) = match buffer.iter().rposition(|&b| b == b'\n') {
            Some(newline) => (newline + 1, newline + 1),
            None => (held, held - OVERLAP_BYTES),
        };
        scanner.block(&buffer[..end]);
        scanner.keep_block_tail(&buffer[..end]);
        buffer.copy_within(keep_from..held, 0);
        held -= keep_from;
    }
    Ok(scanner.scan)
}

struct Scanner<'a> {
    name: &'a str,
    classifier: &'a mut Classifier,
    folder: Option<String>,
    file: Option<String>,
    scan: Scan,
    /// Pairs of a node, as the file name or the test driver calls it, and the host name that the node gives itself; at most
    /// [`HOSTNAMES_MAX`].
    hostnames: Vec<(String, String)>,
    /// The end of the previous block, at most [`last_words::WINDOW_BYTES`].
    before: Vec<u8>,
    /// The lines before the place where the job failed.
    failed: Option<Window>,
    /// The step of the job that the current line belongs to.
    step: Option<String>,
}

/// A piece of a log and the number of its first line.
struct Window {
    text: Vec<u8>,
    first_line: u64,
    step: Option<String>,
    /// Whether its step is still running.
    open: bool,
}

/// Maximum number of stored pairs of node and host name.
const HOSTNAMES_MAX: usize = 64;

impl Scanner<'_> {
    /// Searches a block of whole lines, and passes those with an anchor to the classifier.
    fn block(&mut self, block: &[u8]) {
        let prefilter = std::sync::Arc::clone(&self.classifier.compiled);
        self.scan.binary |= block.iter().take(4096).any(|&b| b == 0);
        let mut counted = 0;
        let mut at = 0;
        while let Some(found) = prefilter.prefilter.find_at(block, at) {
            let start = block[..found.start()].iter().rposition(|&b| b == b'\n').map_or(0, |n| n + 1);
            let end = block[found.end()..].iter().position(|&b| b == b'\n').map_or(block.len(), |n| found.end() + n);
            let broken = broken_lines::rejoin(block, at, start.max(at)..end);
            let begin = broken.as_ref().map_or(start, |(range, _)| range.start);
            self.scan.lines += count_lines(&block[counted..begin]);
            counted = begin;
            let failures_before = self.classifier.endings.job_failures();
            at = match broken {
                Some((range, text)) => {
                    let _ = self.text(&text, None);
                    range.end
                }
                None => {
                    let _ = self.line(block, start.max(at), end);
                    end
                }
            };
            for line in block[at..].split(|&b| b == b'\n').skip(1).take(go_panic::LINES_MAX) {
                if !self.classifier.expects_dump() {
                    break;
                }
                self.classifier.read_dump_line(line);
            }
            if self.classifier.endings.job_failures() > failures_before {
                self.job_failed(&block[..at]);
            }
            if at >= block.len() {
                break;
            }
        }
        self.scan.lines += count_lines(&block[counted..]);
    }

    fn line(&mut self, block: &[u8], start: usize, end: usize) -> Option<Fatal> {
        let entry = export_entry(block, start, end);
        let text = entry.as_ref().map_or(&block[start..end], |e| e.message);
        self.text(text, entry.as_ref())
    }

    fn text(&mut self, text: &[u8], entry: Option<&ExportEntry<'_>>) -> Option<Fatal> {
        self.scan.examined += 1;
        if let Some(step) = last_words::step(text) {
            self.step = Some(step);
            if let Some(failed) = &mut self.failed {
                failed.open = false;
            }
        }
        if is_echoed_script(text) {
            return None;
        }
        let entry_node = entry.and_then(|e| e.node.clone());
        let node = self.folder.clone().or_else(|| entry_node.map(Cow::into_owned));
        let file = self.file.clone();
        let place = Place {
            node: node.as_deref(),
            fallback_node: file.as_deref(),
            kind: self.scan.source,
            origin: self.name,
            line: Some(self.scan.lines + 1),
            at: entry.and_then(|e| e.at),
        };
        self.hostname(text, node.as_deref().or(file.as_deref()));
        self.classifier.process_raw_line(text, &place)
    }

    /// Notes which host name a node gives itself.
    fn hostname(&mut self, raw: &[u8], node: Option<&str>) {
        let Some(host) = own_hostname(raw) else { return };
        let line = crate::line::LineReader::new().read(raw);
        // The node must come from outside the guest: the file's name or the driver's prefix, not the journal's host field.
        let outside =
            node.map(str::to_owned).or_else(|| line.node.as_deref().filter(|n| *n != host).map(str::to_owned));
        let Some(node) = outside else { return };
        let pair = (node, host);
        if self.hostnames.len() < HOSTNAMES_MAX && !self.hostnames.contains(&pair) {
            self.hostnames.push(pair);
        }
    }

    /// Keeps the end of a block as context for a failure in the next one.
    fn keep_block_tail(&mut self, block: &[u8]) {
        if block.len() < last_words::WINDOW_BYTES {
            self.before.extend_from_slice(block);
            let over = self.before.len().saturating_sub(last_words::WINDOW_BYTES);
            self.before.drain(..over);
        } else {
            self.before.clear();
            self.before.extend_from_slice(&block[block.len() - last_words::WINDOW_BYTES..]);
        }
    }

    /// The last whole lines of the log up to the end of `block`, at most [`last_words::WINDOW_BYTES`], and the number of the
    /// first of them. `last_line` is the number of the last line of `block`.
    fn window(&self, block: &[u8], last_line: u64) -> (Vec<u8>, u64) {
        let own = &block[block.len().saturating_sub(last_words::WINDOW_BYTES)..];
        let remaining = last_words::WINDOW_BYTES - own.len();
        let mut text = self.before[self.before.len().saturating_sub(remaining)..].to_vec();
        text.extend_from_slice(own);
        let first_line_start = if text.len() < last_words::WINDOW_BYTES {
            0
        } else {
            text.iter().position(|&b| b == b'\n').map_or(0, |newline| newline + 1)
        };
        text.drain(..first_line_start);
        let ends = text.strip_suffix(b"\n").unwrap_or(&text);
        let first_line = (last_line + 1).saturating_sub(count_lines(ends) + 1).max(1);
        (text, first_line)
    }

    /// Keeps the lines before the job's first failure. Each further failure in the same step moves the window forward.
    fn job_failed(&mut self, block: &[u8]) {
        if self.failed.as_ref().is_some_and(|failed| !failed.open) {
            return;
        }
        let (text, first_line) = self.window(block, self.scan.lines + 1);
        self.failed = Some(Window { text, first_line, step: self.step.clone(), open: true });
    }

    /// Finishes the log: reads its last lines, and compares its node names with the host names that the nodes report.
    fn finish(&mut self, last_block: &[u8]) {
        self.check_hostnames();
        let (text, first_line) = self.window(last_block, self.scan.lines);
        let bad_states = self.classifier.endings.bad_states();
        let known = last_words::SignMatches { catalogue: Some(&self.classifier.compiled), bad_states: &bad_states };
        let read = |text: &[u8], first| last_words::read(self.name, text, first, self.classifier.reader(), known);
        let mut end = read(&text, first_line);
        let log_end = LogEnd {
            lines: self.scan.lines,
            last_error: end.last_error,
            last_suspicious: end.last_suspicious.take(),
            last_failed_check: end.last_failed_check.take(),
            ends_in_error: end.ends_in_error,
            ends_in_repeats: end.ends_in_repeats,
            blocked_at: end.blocked_at,
            ..LogEnd::default()
        };
        let mut tail = match self.failed.take() {
            Some(failed) => {
                let mut tail = read(&failed.text, failed.first_line);
                tail.step = tail.step.or(failed.step);
                tail.with_states_of(end)
            }
            None => end,
        };
        tail.step = tail.step.or(self.step.take());
        tail.node.clone_from(&self.scan.node);
        self.classifier.end_log(log_end, tail);
    }

    /// Passes a failed identity check to the classifier for each node whose host name is that of another node.
    fn check_hostnames(&mut self) {
        let same = |a: &str, b: &str| a.replace(['-', '_'], "").eq_ignore_ascii_case(&b.replace(['-', '_'], ""));
        let pairs = std::mem::take(&mut self.hostnames);
        for (node, host) in &pairs {
            let own_too = pairs.iter().any(|(n, h)| n == node && same(n, h));
            let role =
                |name: &str| name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-' || c == '_').to_owned();
            // `worker-3` can be a CI machine's folder; only two names of one role contradict each other.
            if own_too || same(node, host) || !is_node_name(node) || !is_node_name(host) || role(node) != role(host) {
                continue;
            }
            let text = format!("identify: {node}: hostname is \"{host}\", plan says \"{node}\"");
            let place = Place { node: Some(node), kind: SourceKind::Harness, origin: self.name, ..Place::default() };
            let _ = self.classifier.process_raw_line(text.as_bytes(), &place);
        }
    }
}

fn count_lines(text: &[u8]) -> u64 {
    text.iter().map(|&b| u64::from(b == b'\n')).sum()
}

/// Whether a line only echoes a script, and so is not evidence. GitHub Actions prints the script of a step in cyan
/// before running it. The build of the Nix test driver lists its script with line numbers.
pub(crate) fn is_echoed_script(raw: &[u8]) -> bool {
    let raw = github_columns(raw).unwrap_or(raw);
    let head = &raw[..raw.len().min(160)];
    let cyan = head.windows(7).position(|w| w == b"\x1b[36;1m");
    let before_is_stamp = |at: usize| {
        at <= 120 && head[..at].iter().all(|b| b.is_ascii_graphic() || matches!(b, b' ' | b'\t') || *b >= 0x80)
    };
    let echoed = cyan.is_some_and(|at| before_is_stamp(at) && head[..at].ends_with(b"Z "));
    echoed || head.starts_with(b"nixos-test-driver")
}

/// `Hostname set to <server-1>.` or `server-1 login: `.
fn own_hostname(raw: &[u8]) -> Option<String> {
    let text = &raw[..raw.len().min(512)];
    let find = |needle: &[u8]| text.windows(needle.len()).position(|w| w == needle);
    let name = if let Some(at) = find(b"Hostname set to ") {
        let rest = text[at + 16..].trim_ascii_start();
        let rest = rest.strip_prefix(b"<").unwrap_or(rest);
        let end = rest.iter().position(|b| !(b.is_ascii_alphanumeric() || b"-_".contains(b))).unwrap_or(rest.len());
        &rest[..end]
    } else {
        let end = find(b" login: ")?;
        let start =
            text[..end].iter().rposition(|b| !(b.is_ascii_alphanumeric() || b"-_".contains(b))).map_or(0, |n| n + 1);
        &text[start..end]
    };
    std::str::from_utf8(name).ok().filter(|n| is_node_name(n)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_and_program_are_inferred_from_the_path() {
        let show = |name: &str| {
            let (folder, file, source) = infer(name);
            format!("{} {source}", folder.or(file).as_deref().unwrap_or("-"))
        };
        assert_eq!(show("run-7/server-1/journal.log"), "server-1 unknown");
        assert_eq!(show("server-2/qemu.log"), "server-2 qemu");
        assert_eq!(show("runs/r1/nodes/alpha/qmp.log"), "alpha qemu");
        assert_eq!(show("runs/r1/nodes/alpha/ssh.log"), "alpha ssh");
        assert_eq!(show("runs/r1/vde.log"), "- vde");
        assert_eq!(show("runs/r1/dhcp.log"), "- dhcp");
        assert_eq!(show("runs/r1/nodes/alpha/console.log"), "alpha unknown");
        assert_eq!(show("server-1/nodes/console.log"), "server-1 unknown");
        assert_eq!(show("server-1-journal.log.gz"), "server-1 unknown");
        assert_eq!(show("logs/console_agent1.txt"), "agent1 unknown");
        assert_eq!(show("k3s.log"), "- unknown");
        assert_eq!(show(""), "- unknown");
    }

    #[test]
    fn hostnames_are_read_from_the_console() {
        assert_eq!(own_hostname(b"[    1.2] systemd[1]: Hostname set to <server-2>."), Some("server-2".to_owned()));
        assert_eq!(own_hostname(b"server_1 # server-2 login: "), Some("server-2".to_owned()));
        assert_eq!(own_hostname(b"debian login: "), None);
    }

    #[test]
    fn echoed_github_script_is_detected_after_long_columns() {
        let stamp = "2026-11-21T02:40:00.1234567Z ";
        let name = "a long name ".repeat(8);
        for before in [stamp.to_owned(), format!("build\tRun tests\t{stamp}"), format!("{name}\t{name}\t{stamp}")] {
            let is_echoed = |text: &str| is_echoed_script(format!("{before}{text}").as_bytes());
            assert!(is_echoed("\u{1b}[36;1mgrep 'leaderelection lost' k3s.log\u{1b}[0m"), "{before}");
            assert!(!is_echoed("leaderelection lost"), "{before}");
        }
    }
}
