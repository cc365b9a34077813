//! Text wrappers around a program's line: journald, syslog, CRI, Docker compose, BuildKit, the NixOS test driver, Talos, CI, Grafana, stern, grep.

use jiff::Timestamp;

use super::{program as own, time};
use crate::scan::is_node_name;

/// Maximum number of wrappers removed from a line.
const WRAPPERS_MAX: usize = 8;
/// Maximum length of a path in a grep prefix, in bytes.
const PATH_BYTES_MAX: usize = 512;
/// Maximum length of a host, program or container name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// The metadata in the wrappers of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Head<'a> {
    /// The outermost timestamp, preferring any over that of a CI system. A CI system stamps lines when it displays
    /// them, which may be long after they were logged.
    pub at: Option<Timestamp>,
    /// Whether that time was printed with a year.
    pub has_year: bool,
    /// UTC offset in seconds, if the zone was printed.
    pub zone_s: Option<i64>,
    /// Whether the only timestamp is that of a CI system.
    pub of_ci: bool,
    /// Whether a CI system or a harness run marked the line as an error.
    pub marked_error: bool,
    /// Whether the line is not evidence: a command that a CI system echoes before running it, or a failure that a
    /// harness run expects.
    pub ignored: bool,
    /// Whether the time counts from boot.
    pub since_boot: bool,
    /// Host, VM or container.
    pub node: Option<&'a [u8]>,
    /// Program.
    pub unit: Option<&'a [u8]>,
    pub pid: Option<u32>,
    /// The line carries the kernel's time stamp and no program.
    pub kernel: bool,
    /// The line comes from a build step.
    pub build: bool,
}

/// Removes the wrappers. Returns their metadata and the remaining text.
#[must_use]
pub fn peel(text: &[u8], year: i16) -> (Head<'_>, &[u8]) {
    let mut head = Head::default();
    let mut rest = text;
    // `systemctl status` and pasted logs are indented; an indented line without a wrapper keeps its indentation.
    if text.first() == Some(&b' ') {
        match peel_one(text.trim_ascii_start(), &mut head, year) {
            Some(tail) => rest = tail,
            None => return (Head::default(), text),
        }
    }
    for _ in 0..WRAPPERS_MAX {
        match peel_one(rest, &mut head, year) {
            Some(tail) => rest = tail,
            None => break,
        }
    }
    (head, rest)
}

fn peel_one<'a>(text: &'a [u8], head: &mut Head<'a>, year: i16) -> Option<&'a [u8]> {
    grep(text, head, year)
        .or_else(|| cause(text, head))
        .or_else(|| peel_printed(text, head, year))
        .or_else(|| stern(text, head, year))
}

/// Whether `text` starts with a line in a known format. Needed because many messages start like a grep prefix.
fn is_known_form(text: &[u8], year: i16) -> bool {
    is_logged(text, year)
        || own::read(text, year).kind.is_some()
        || peel_printed(text, &mut Head::default(), year).is_some()
}

/// Whether `text` starts in a format that only program logs use.
fn is_logged(text: &[u8], year: i16) -> bool {
    own::read(text, year).level.is_some() || [&b"panic: "[..], b"{\""].iter().any(|start| text.starts_with(start))
}

/// Strips stern's `POD CONTAINER `, after which `stern -t` adds a timestamp. Nearly all pod names contain a hyphen, but
/// so does the first word of many messages: `smoke-test failed curl: …`.
fn stern<'a>(text: &'a [u8], head: &mut Head<'a>, year: i16) -> Option<&'a [u8]> {
    let (pod, rest) = token(text);
    let (container, rest) = token(rest);
    let is_name = |name: &[u8]| {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(b))
    };
    let untimed = time::full(rest).map_or(rest, |stamp| stamp.rest.trim_ascii_start());
    let names_pod = is_name(pod) && pod.contains(&b'-') && is_name(container);
    (names_pod && (is_logged(rest, year) || is_logged(untimed, year))).then(|| {
        head.node.get_or_insert(pod);
        rest
    })
}

/// Strips `because: `, with which a harness run introduces the cause of its failure, usually a program's output.
/// `as expected: ` introduces a failure that the scenario expects.
fn cause<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let text = text.trim_ascii_start();
    let expected = text.strip_prefix(b"as expected: ");
    let rest = expected.or_else(|| text.strip_prefix(b"because: "))?;
    head.ignored |= expected.is_some();
    head.marked_error |= expected.is_none();
    Some(rest)
}

/// `PATH:` or `PATH:LINE:` (`grep -H`, `rg`), `PATH:LINE:COLUMN:` (`rg --vimgrep`). Many messages also start like this,
/// so it is only stripped if a line in a known format follows.
fn grep<'a>(text: &'a [u8], head: &mut Head<'a>, year: i16) -> Option<&'a [u8]> {
    let end = text.iter().take(PATH_BYTES_MAX).position(|b| matches!(b, b':' | b' ' | b'\t' | b'"'))?;
    let (path, mut rest) = (&text[..end], text[end..].strip_prefix(b":")?);
    if !path.iter().any(|b| matches!(b, b'.' | b'/')) {
        return None;
    }
    for _ in 0..2 {
        rest = skip_digits(rest).and_then(|after| after.strip_prefix(b":")).unwrap_or(rest);
    }
    if !is_known_form(rest, year) {
        return None;
    }
    let folders = path.rsplit(|&b| b == b'/').skip(1);
    let of_node = |name: &&[u8]| std::str::from_utf8(name).is_ok_and(is_node_name);
    if let Some(node) = folders.into_iter().find(of_node) {
        head.node.get_or_insert(node);
    }
    Some(rest)
}

fn peel_printed<'a>(text: &'a [u8], head: &mut Head<'a>, year: i16) -> Option<&'a [u8]> {
    match text.first()? {
        b'<' => priority(text, head),
        b'[' => bracketed_time(text, head).or_else(|| pod(text, head)),
        b'#' => buildkit(text, head).or_else(|| workflow_command(text, head)),
        b':' => workflow_command(text, head),
        b'0'..=b'9' => talos(text, head)
            .or_else(|| short_unix(text, head))
            .or_else(|| grafana_columns(text, head))
            .or_else(|| dated(text, head))
            .or_else(|| syslog(text, head, year))
            .or_else(|| jenkins_clock(text))
            .or_else(|| named(text, head)),
        b' ' | b'\t' => None,
        _ => gitlab_section(text)
            .or_else(|| talos(text, head))
            .or_else(|| short_full(text, head))
            .or_else(|| syslog(text, head, year))
            .or_else(|| named(text, head))
            .or_else(|| program_with_pid(text, head)),
    }
}

/// Syslog's `<14>`, and the whole RFC 5424 header if a version follows.
fn priority<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let end = text.iter().take(5).position(|&b| b == b'>')?;
    let rest = (end > 1 && text[1..end].iter().all(u8::is_ascii_digit)).then(|| &text[end + 1..])?;
    Some(rest.strip_prefix(b"1 ").and_then(|fields| rfc5424(fields, head)).unwrap_or(rest))
}

/// `TIME HOST PROGRAM PID ID DATA message`; unknown fields are `-`.
fn rfc5424<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let stamp = time::full(text)?;
    let (host, rest) = token(stamp.rest.strip_prefix(b" ")?);
    let (name, rest) = token(rest);
    let (pid, rest) = token(rest);
    let (_, rest) = token(rest);
    // Structured data can hold spaces; its last bracket is followed by one.
    let message = match rest.first()? {
        b'[' => &rest[rest.windows(2).position(|w| w == b"] ")? + 2..],
        _ => token(rest).1,
    };
    set_time(head, &stamp);
    if host != b"-" {
        head.node.get_or_insert(host);
    }
    set_program(head, name, std::str::from_utf8(pid).ok().and_then(|pid| pid.parse().ok()));
    Some(message.strip_prefix("\u{feff}".as_bytes()).unwrap_or(message))
}

/// `10.0.0.2: user: warning: [2026-12-02T10:03:30.078245634Z]: [talos] …`: the kernel's ring buffer as `talosctl dmesg` shows it.
fn talos<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    const LEVELS: [&[u8]; 8] = [b"emerg", b"alert", b"crit", b"err", b"warning", b"notice", b"info", b"debug"];
    let field = |text: &'a [u8]| {
        let end = text.iter().take(NAME_BYTES_MAX).position(|&b| b == b':')?;
        Some((&text[..end], text[end + 1..].strip_prefix(b" ")?))
    };
    let is_facility = |name: &[u8]| matches!(name, b"kern" | b"user" | b"daemon" | b"syslog");
    let (first, rest) = field(text)?;
    let (node, rest) = if is_facility(first) { (None, text) } else { (Some(first), rest) };
    let (facility, rest) = field(rest).filter(|(name, _)| is_facility(name))?;
    let (_, rest) = field(rest).filter(|(level, _)| LEVELS.contains(level))?;
    let stamp = time::full(rest.strip_prefix(b"[")?)?;
    let rest = stamp.rest.strip_prefix(b"]: ")?;
    set_time(head, &stamp);
    if let Some(node) = node {
        head.node.get_or_insert(node);
    }
    head.kernel = facility == b"kern";
    let own = rest.strip_prefix(b"[talos] ");
    head.unit = own.map(|_| &b"talos"[..]).or(head.unit);
    Some(own.unwrap_or(rest))
}

/// `[pod/NAME/CONTAINER] ` of `kubectl logs --prefix`.
fn pod<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let rest = text.strip_prefix(b"[pod/")?;
    let end = rest.iter().take(2 * NAME_BYTES_MAX).position(|&b| b == b']')?;
    let name = rest[..end].split(|&b| b == b'/').next().filter(|name| !name.is_empty())?;
    head.node.get_or_insert(name);
    rest[end + 1..].strip_prefix(b" ")
}

/// The kernel's `[   59.380000] ` and `dmesg -T`'s `[Fri Aug  2 20:05:01 2019] `.
fn bracketed_time<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let end = text.iter().take(40).position(|&b| b == b']')?;
    let inside = &text[1..end];
    // The kernel can add a caller: `[   59.38][  T123] `.
    let rest = &text[end + 1..];
    let rest = rest.strip_prefix(b" ").unwrap_or(rest);
    let is_caller = head.kernel && inside.trim_ascii_start().first().is_some_and(|b| matches!(b, b'T' | b'C'));
    if is_caller && inside.trim_ascii_start()[1..].iter().all(u8::is_ascii_digit) {
        return Some(rest);
    }
    if let Some(at) = time::since_boot(inside) {
        // Override a CI timestamp: a job that prints dmesg gives every line the same one.
        if head.at.is_none() || head.of_ci {
            head.at = Some(at);
            head.since_boot = true;
            (head.of_ci, head.has_year, head.zone_s) = (false, false, None);
        }
        head.kernel = true;
        return Some(rest);
    }
    // Jenkins: `[2026-11-21T02:44:00.123Z] `.
    if let Some(stamp) = time::full(inside).filter(|stamp| stamp.rest.is_empty()) {
        set_ci_time(head, &stamp);
        return Some(rest);
    }
    let stamp = time::ctime(inside)?;
    set_time(head, &stamp);
    head.kernel = true;
    Some(rest)
}

/// `02:44:00  `, the default prefix of Jenkins. It is dropped because a time without a date cannot be compared with
/// others.
fn jenkins_clock(text: &[u8]) -> Option<&[u8]> {
    let (clock, rest) = text.split_at_checked(8)?;
    let like =
        clock.iter().zip(b"00:00:00").all(|(b, like)| if *like == b':' { b == like } else { b.is_ascii_digit() });
    rest.strip_prefix(b"  ").filter(|_| like)
}

/// BuildKit's `#19 0.210 `.
fn buildkit<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let rest = skip_digits(&text[1..])?.strip_prefix(b" ")?;
    let rest = skip_digits(rest)?.strip_prefix(b".")?;
    let rest = skip_digits(rest)?.strip_prefix(b" ")?;
    head.build = true;
    Some(rest)
}

/// CI log annotations: `##[error]` as Azure Pipelines and GitHub Actions display it, or `::error file=x::` as the job
/// printed it.
fn workflow_command<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    const MARKS: [&[u8]; 6] = [b"error", b"warning", b"notice", b"debug", b"command", b"group"];
    let marked = |rest: &[u8]| MARKS.iter().any(|mark| rest.starts_with(mark));
    if let Some(rest) = text.strip_prefix(b"##[") {
        let end = rest.iter().take(16).position(|&b| b == b']')?;
        head.marked_error |= rest.starts_with(b"error");
        head.ignored |= rest.starts_with(b"command]") || rest.starts_with(b"group]Run ");
        return marked(rest).then(|| &rest[end + 1..]);
    }
    let rest = text.strip_prefix(b"::").filter(|rest| marked(rest))?;
    let end =
        rest.iter().take(NAME_BYTES_MAX).position(|&b| b == b':').filter(|&end| rest.get(end + 1) == Some(&b':'))?;
    head.marked_error |= rest.starts_with(b"error");
    Some(&rest[end + 2..])
}

/// GitLab's `01O `: the stream number, `O` for output or `E` for errors, and `+` if the line continues the previous
/// one.
fn gitlab_stream(text: &[u8]) -> Option<&[u8]> {
    let (mark, rest) = text.split_at_checked(4)?;
    let is_mark = mark[..2].iter().all(u8::is_ascii_hexdigit) && b"OE".contains(&mark[2]) && b" +".contains(&mark[3]);
    is_mark.then_some(rest)
}

/// GitLab's `section_start:1795228957:NAME\r`, which precedes the first line of a section.
fn gitlab_section(text: &[u8]) -> Option<&[u8]> {
    let rest =
        text.strip_prefix(b"section_").filter(|rest| rest.starts_with(b"start:") || rest.starts_with(b"end:"))?;
    let end = rest.iter().take(2 * NAME_BYTES_MAX).position(|&b| b == b'\r')?;
    Some(&rest[end + 1..])
}

fn skip_digits(text: &[u8]) -> Option<&[u8]> {
    let end = text.iter().position(|b| !b.is_ascii_digit()).unwrap_or(text.len());
    (end > 0).then(|| &text[end..])
}

fn set_time<'a>(head: &mut Head<'a>, stamp: &time::Stamp<'a>) {
    if head.at.is_none() || (head.of_ci && stamp.at.is_some()) {
        head.at = stamp.at;
        head.has_year = stamp.has_year && stamp.at.is_some();
        head.zone_s = stamp.zone_s;
        head.of_ci = false;
    }
}

fn set_ci_time<'a>(head: &mut Head<'a>, stamp: &time::Stamp<'a>) {
    if head.at.is_none() {
        set_time(head, stamp);
        head.of_ci = stamp.at.is_some();
    }
}

/// A line that begins with a full date: CI, CRI, journald's short-iso, RFC 5424.
fn dated<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let stamp = time::full(text)?;
    let rest = stamp.rest.strip_prefix(b" ")?;
    // etcd's own `2026-11-21 02:10:46.665123 W | ` is a program's line, not a wrapper.
    if text.get(10) == Some(&b' ') && !rest.starts_with(b"stdout ") && !rest.starts_with(b"stderr ") {
        return None;
    }
    if let Some(rest) = gitlab_stream(rest) {
        set_ci_time(head, &stamp);
        return Some(rest);
    }
    for stream in [&b"stdout "[..], b"stderr "] {
        if let Some(tagged) = rest.strip_prefix(stream) {
            set_time(head, &stamp);
            return Some(tagged.strip_prefix(b"F ").or_else(|| tagged.strip_prefix(b"P ")).unwrap_or(tagged));
        }
    }
    match host_and_program(rest, head, true) {
        Some(rest) => {
            set_time(head, &stamp);
            Some(rest)
        }
        // Without a host or program, treat the timestamp as that of a CI system.
        None => {
            set_ci_time(head, &stamp);
            Some(rest)
        }
    }
}

/// `1795229040.123456 host unit[1]: `, journald's short-unix.
fn short_unix<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let stamp = time::unix(text)?;
    let rest = host_and_program(stamp.rest, head, false)?;
    set_time(head, &stamp);
    Some(rest)
}

/// `1795229040500<TAB>2026-11-21T02:44:00.500Z<TAB>`, the line prefix of a Grafana export.
fn grafana_columns<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let stamp = time::full(skip_digits(text)?.strip_prefix(b"\t")?)?;
    let rest = stamp.rest.strip_prefix(b"\t")?;
    set_time(head, &stamp);
    Some(rest)
}

/// `Sat 2026-11-21 02:44:00 UTC host unit[1]: `, journald's short-full.
fn short_full<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    if text.get(3) != Some(&b' ') || !text[..3].iter().all(u8::is_ascii_alphabetic) {
        return None;
    }
    let stamp = time::full(&text[4..])?;
    let rest = stamp.rest.strip_prefix(b" ")?;
    let zone = rest.iter().take(8).position(|&b| b == b' ')?;
    set_time(head, &stamp);
    let rest = &rest[zone + 1..];
    Some(host_and_program(rest, head, false).unwrap_or(rest))
}

/// `Nov 21 02:44:00 host unit[1]: `, with or without the host.
fn syslog<'a>(text: &'a [u8], head: &mut Head<'a>, year: i16) -> Option<&'a [u8]> {
    let stamp = time::syslog(text, year)?;
    set_time(head, &stamp);
    Some(host_and_program(stamp.rest, head, false).unwrap_or(stamp.rest))
}

/// Words that precede a colon but are not program names.
const NOT_PROGRAMS: [&[u8]; 10] =
    [b"panic", b"fatal", b"error", b"warning", b"Error", b"Warning", b"Fatal", b"FATAL", b"ERROR", b"INFO"];

/// A program's name, `name[123]` or `name`, before `: `.
fn program(token: &[u8]) -> Option<(&[u8], Option<u32>)> {
    let token = token.strip_suffix(b":")?;
    if token.is_empty() || token.len() > NAME_BYTES_MAX {
        return None;
    }
    if let Some(open) = token.iter().position(|&b| b == b'[').filter(|&open| open > 0) {
        let pid = token[open + 1..].strip_suffix(b"]")?;
        let pid = std::str::from_utf8(pid).ok()?.parse().ok()?;
        return Some((&token[..open], Some(pid)));
    }
    let is_name = token.iter().all(|b| b.is_ascii_alphanumeric() || b"._-/@()+".contains(b));
    (is_name && !NOT_PROGRAMS.contains(&token)).then_some((token, None))
}

fn token(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text.iter().position(|&b| b == b' ').unwrap_or(text.len());
    (&text[..end], text.get(end + 1..).unwrap_or(&[]))
}

/// `host unit[1]: ` or `unit[1]: ` after a time stamp. `strict` is for a bare RFC 3339 time, which CI and CRI print, too: it
/// requires a process id, or one of the names that never have one.
fn host_and_program<'a>(text: &'a [u8], head: &mut Head<'a>, strict: bool) -> Option<&'a [u8]> {
    let (first, after_first) = token(text);
    let plausible = |name: &[u8], pid: Option<u32>| !strict || pid.is_some() || matches!(name, b"kernel" | b"systemd");
    if let Some((name, pid)) = program(first) {
        if !plausible(name, pid) {
            return None;
        }
        set_program(head, name, pid);
        return Some(after_first);
    }
    let (second, after_second) = token(after_first);
    let (name, pid) = program(second)?;
    let host_like = !first.is_empty()
        && first.len() <= NAME_BYTES_MAX
        && first.iter().all(|b| b.is_ascii_alphanumeric() || b"._-:".contains(b) || *b >= 0x80);
    if !host_like || !plausible(name, pid) {
        return None;
    }
    head.node.get_or_insert(first);
    set_program(head, name, pid);
    Some(after_second)
}

fn set_program<'a>(head: &mut Head<'a>, name: &'a [u8], pid: Option<u32>) {
    head.unit = Some(name);
    head.pid = pid;
    head.kernel = name == b"kernel";
}

/// `name | ` (Docker compose), `name # ` and `name# [` (NixOS driver), `name> ` (Nix build), and `gh run view --log`'s
/// `job<TAB>step<TAB>`.
fn named<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    if let Some(rest) = github_columns(text) {
        return Some(rest);
    }
    let end = text.iter().take(NAME_BYTES_MAX).position(|b| !(b.is_ascii_alphanumeric() || b"_.-".contains(b)))?;
    if end == 0 {
        return None;
    }
    let (name, rest) = text.split_at(end);
    let spaces = rest.iter().take(NAME_BYTES_MAX).take_while(|&&b| b == b' ').count();
    if let Some(rest) = rest[spaces..].strip_prefix(b"| ").filter(|_| spaces > 0) {
        head.node.get_or_insert(name);
        return Some(rest);
    }
    if let Some(rest) = rest.strip_prefix(b" # ") {
        head.node.get_or_insert(name);
        return Some(rest);
    }
    if rest.starts_with(b"# [") {
        head.node.get_or_insert(name);
        return Some(&rest[2..]);
    }
    // These names are the prompts of firmware and boot loaders.
    rest.strip_prefix(b"> ").filter(|_| !matches!(name, b"Shell" | b"grub" | b"U-Boot"))
}

/// The text after the `job<TAB>step<TAB>` columns of `gh run view --log`.
pub(crate) fn github_columns(text: &[u8]) -> Option<&[u8]> {
    let first = text.iter().take(NAME_BYTES_MAX).position(|&b| b == b'\t')?;
    let second = text[first + 1..].iter().take(NAME_BYTES_MAX).position(|&b| b == b'\t')?;
    let rest = &text[first + second + 2..];
    let rest = rest.strip_prefix("\u{feff}".as_bytes()).unwrap_or(rest);
    time::full(rest).map(|_| rest)
}

/// `k3s[632]: ` or `server-1 k3s[632]: ` without a date, as in the NixOS driver's console output and in hand-trimmed
/// journals.
fn program_with_pid<'a>(text: &'a [u8], head: &mut Head<'a>) -> Option<&'a [u8]> {
    let (first, rest) = token(text);
    if let Some((name, pid @ Some(_))) = program(first) {
        set_program(head, name, pid);
        return Some(rest);
    }
    let (second, after) = token(rest);
    let (name, pid @ Some(_)) = program(second)? else { return None };
    let host_like = !first.is_empty() && first.iter().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(b));
    host_like.then(|| {
        head.node.get_or_insert(first);
        set_program(head, name, pid);
        after
    })
}
