//! Parses the output of the scripts that inspect and set up a machine that boots from the user's own disk.
//!
//! The inspection prints these lines:
//!
//! | line | meaning |
//! |---|---|
//! | `machine NAME` | the kernel's architecture |
//! | `has WORD` | a [`Feature`] |
//! | `lacks MODULE` | a kernel module that k3s needs is neither built in nor installed |
//! | `free KIB` | the free space for k3s's data |
//! | `nic NAME MAC` | a NIC and its permanent address |
//! | `range VALUE` | the value of `--cluster-cidr` or `--service-cidr` in that unit or its environment files |
//! | `manager NAME` | a program other than systemd-networkd and NetworkManager configures the lab's NICs |
//! | `unit NAME idle\|started` | a unit of k3s, and whether the boot has started it |
//! | `binary PATH`, `header BYTES`, `version TEXT` | k3s, its first bytes in hexadecimal, and its answer to `--version` |
//! | `set-up ID`, `changed TEXT` | the seed with which it was set up before it was frozen, and each change |
//!
//! Then come, each after a NUL: the text of the unit that runs k3s, and the path and the text of each of k3s's
//! configuration files.

use super::k3s_config::ImageConfig;
use super::output::{GuestOutput, expected, quoted};
use super::refused::Refused;

const ANSWER_MAX_BYTES: usize = 1024 * 1024;
const LINES_MAX: usize = 512;
const WORD_MAX_BYTES: usize = 512;
const CHANGE_MAX_BYTES: usize = 2048;

/// The programs that the line `manager` can name.
const MANAGERS: [&str; 3] = ["connman", "ifupdown", "wicked"];

/// Something that a machine may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The program `ip`.
    Ip,
    /// The program `etcd`.
    Etcd,
    /// systemd-networkd, and it is not masked.
    Networkd,
    /// systemd-networkd runs, or is about to.
    NetworkdStarted,
    /// NetworkManager, and it is not masked.
    NetworkManager,
    /// NetworkManager runs, or is about to.
    NetworkManagerStarted,
    /// k3s has unpacked its programs.
    UnpackedK3s,
}

const FEATURES: [(&str, Feature); 7] = [
    ("ip", Feature::Ip),
    ("etcd", Feature::Etcd),
    ("systemd-networkd", Feature::Networkd),
    ("systemd-networkd-started", Feature::NetworkdStarted),
    ("NetworkManager", Feature::NetworkManager),
    ("NetworkManager-started", Feature::NetworkManagerStarted),
    ("unpacked-k3s", Feature::UnpackedK3s),
];

/// A unit of k3s in an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct K3sUnit {
    /// One of [`k3s::units::ALL`].
    pub name: &'static str,
    /// Whether it runs or is about to.
    pub is_started: bool,
}

/// What the inspection found. It has no `Debug`, because k3s's command and configuration may contain secrets.
#[derive(Default)]
pub struct Inspection {
    /// As `uname -m` names it.
    pub architecture: String,
    pub features: Vec<Feature>,
    pub missing_modules: Vec<String>,
    pub free_mib: Option<u64>,
    /// The name and the MAC address of each NIC.
    pub nics: Vec<(String, String)>,
    pub other_manager: Option<&'static str>,
    /// The first one is the best to run the node's k3s, if it is for the node's role or is `k3s.service`.
    pub units: Vec<K3sUnit>,
    /// The path of k3s.
    pub binary: Option<String>,
    /// The architecture in k3s's ELF header; `None` if it has none, or one that is not known here.
    pub binary_architecture: Option<&'static str>,
    /// The version that k3s reports, or else what it said, quoted.
    pub version: Option<Result<String, String>>,
    /// The unit's `ExecStart=`, in systemd's syntax.
    pub command: Option<String>,
    /// k3s's configuration files, by path.
    pub configs: Vec<(String, ImageConfig)>,
    /// The ranges for pods and services in those files, in k3s's unit and in its environment files, as written there.
    pub ranges: Vec<String>,
    /// The id of the seed with which the machine was set up.
    pub set_up_with: Option<String>,
    /// What was changed then.
    pub changes: Vec<String>,
}

impl Inspection {
    /// Reads the output of the inspection.
    ///
    /// # Errors
    /// The output has a line that the script does not write, or a configuration file is invalid.
    pub fn read(output: &GuestOutput) -> Result<Self, Refused> {
        if output.len() > ANSWER_MAX_BYTES {
            return Err(Refused::new("the output", format!("expected at most {ANSWER_MAX_BYTES} bytes")));
        }
        let pieces = output.split_nul();
        let [facts, unit, configs @ ..] = pieces.as_slice() else {
            return Err(expected("the output", "the text of a unit", b""));
        };
        let mut machine = Self { command: command(&String::from_utf8_lossy(unit)), ..Self::default() };
        for line in GuestOutput::from(facts.to_vec()).lines("the output", ANSWER_MAX_BYTES, LINES_MAX)? {
            machine.read_line(line)?;
        }
        for config in configs.chunks(2) {
            let [name, text] = config else { return Err(expected("the output", "the text of a file", b"")) };
            let name = path("configuration file", &String::from_utf8_lossy(name))?;
            let config = ImageConfig::read(text, &quoted(&name))?;
            if machine.configs.iter().all(|(other, _)| *other != name) {
                machine.ranges.extend(config.ranges().map(str::to_owned));
                machine.configs.push((name, config));
            }
        }
        Ok(machine)
    }

    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn read_line(&mut self, line: &str) -> Result<(), Refused> {
        let refused = || expected("the output", "a line from the inspection", line.as_bytes());
        let (what, rest) = line.split_once(' ').ok_or_else(refused)?;
        match what {
            "machine" => self.architecture = word(what, rest)?,
            "has" => self.features.push(FEATURES.iter().find(|(name, _)| *name == rest).ok_or_else(refused)?.1),
            "lacks" => self.missing_modules.push(word(what, rest)?),
            "free" => self.free_mib = rest.parse::<u64>().ok().map(|kib| kib / 1024),
            "nic" => {
                let (name, mac) = rest.split_once(' ').ok_or_else(refused)?;
                self.nics.push((word(what, name)?, word(what, mac)?));
            }
            "manager" => {
                self.other_manager = Some(MANAGERS.into_iter().find(|name| *name == rest).ok_or_else(refused)?)
            }
            "unit" => {
                let words: Vec<&str> = rest.split(' ').collect();
                let [name, state @ ("idle" | "started")] = words[..] else { return Err(refused()) };
                let name = k3s::units::ALL.into_iter().find(|unit| *unit == name).ok_or_else(refused)?;
                self.units.push(K3sUnit { name, is_started: state == "started" });
            }
            "range" => self.ranges.push(rest.to_owned()),
            "binary" => self.binary = Some(path(what, rest)?),
            "header" => self.binary_architecture = elf_architecture(rest),
            "version" => self.version = Some(version(rest)),
            "set-up" => self.set_up_with = Some(word(what, rest)?),
            "changed" if rest.len() <= CHANGE_MAX_BYTES && rest.bytes().all(|b| b == b' ' || b.is_ascii_graphic()) => {
                self.changes.push(rest.to_owned());
            }
            _ => return Err(refused()),
        }
        Ok(())
    }
}

fn word(field: &str, text: &str) -> Result<String, Refused> {
    let is_word = (1..=WORD_MAX_BYTES).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
    if is_word { Ok(text.to_owned()) } else { Err(expected(field, "a word of printable ASCII", text.as_bytes())) }
}

fn path(field: &str, text: &str) -> Result<String, Refused> {
    if text.starts_with('/') { word(field, text) } else { Err(expected(field, "an absolute path", text.as_bytes())) }
}

/// Reads `k3s version v1.35.0+k3s1 (0a1b2c3d)`.
///
/// # Errors
/// Returns any other line, quoted.
fn version(line: &str) -> Result<String, String> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b".+-_".contains(&b);
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "version", version, ..] if version.len() <= 64 && version.bytes().all(is_plain) => Ok(version.to_owned()),
        _ => Err(quoted(line)),
    }
}

/// The architecture of a file that begins with these bytes, as `uname -m` names it (elf(5)).
fn elf_architecture(hex: &str) -> Option<&'static str> {
    let bytes: Option<Vec<u8>> = hex.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    let bytes = bytes.filter(|bytes| bytes.starts_with(b"\x7fELF"))?;
    let field = [*bytes.get(18)?, *bytes.get(19)?];
    let is_big_endian = bytes.get(5) == Some(&2);
    match if is_big_endian { u16::from_be_bytes(field) } else { u16::from_le_bytes(field) } {
        22 => Some("s390x"),
        40 => Some("arm"),
        62 => Some("x86_64"),
        183 => Some("aarch64"),
        243 => Some("riscv64"),
        _ => None,
    }
}

/// The last `ExecStart=` of a unit and its drop-ins, on one line (systemd.syntax(7)).
fn command(unit: &str) -> Option<String> {
    let (mut last, mut joined) = (None, String::new());
    for line in unit.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some(begun) = line.strip_suffix('\\') {
            joined.push_str(begun);
            joined.push(' ');
            continue;
        }
        let whole = std::mem::take(&mut joined) + line;
        if let Some((_, value)) = whole.split_once('=').filter(|(key, _)| key.trim() == "ExecStart") {
            last = Some(value.trim().to_owned());
        }
    }
    last.filter(|command| !command.is_empty())
}

/// How far a script that changes a machine got.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The numbers of the changes that it has made.
    pub made: Vec<usize>,
    /// Whether it has run to its end.
    pub finished: bool,
}

impl Progress {
    /// Reads a number below `count` for each change, and `done`.
    ///
    /// # Errors
    /// The output has any other line.
    pub fn read(output: &GuestOutput, count: usize) -> Result<Self, Refused> {
        let mut progress = Self::default();
        for line in output.lines("the output", ANSWER_MAX_BYTES, count + 1)? {
            match line.parse() {
                Ok(number) if number < count => progress.made.push(number),
                _ if line == "done" => progress.finished = true,
                _ => return Err(expected("the output", "the number of a change", line.as_bytes())),
            }
        }
        Ok(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Inspection, Refused> {
        Inspection::read(&text.as_bytes().to_vec().into())
    }

    #[test]
    fn the_last_command_counts_and_may_span_lines() {
        let unit = "[Service]\nExecStartPre=/bin/true\nExecStart=/old\n\n[Service]\nExecStart=\n\
                    ExecStart = /usr/local/bin/k3s \\\n    server \\\n# a comment\n\t'--node-label' 'a=b c' \\\n\n";
        assert_eq!(command(unit).unwrap(), "/usr/local/bin/k3s  server  '--node-label' 'a=b c'");
        assert_eq!(command("ExecStart=/old\nExecStart=\n"), None);
    }

    #[test]
    fn the_architecture_and_the_version_of_k3s_are_read() {
        let header = |machine: &str| format!("7f 45 4c 46 02 01 01 00 00 00 00 00 00 00 00 00 02 00 {machine} 00");
        assert_eq!(
            (elf_architecture(&header("b7")), elf_architecture(&header("3e"))),
            (Some("aarch64"), Some("x86_64"))
        );
        assert_eq!(
            (elf_architecture("23 21 2f"), elf_architecture("7f 45 4c 46"), elf_architecture("")),
            (None, None, None)
        );
        assert_eq!(version("k3s version v1.35.0+k3s3 (0a1b2c3d)").unwrap(), "v1.35.0+k3s3");
        assert_eq!(version("k3s version \x1b[2J").unwrap_err(), "k3s version \\x1b[2J");
    }

    #[test]
    fn unexpected_answers_are_rejected_and_quoted_safely() {
        for text in [
            "machine x86_64\n",
            "hello there\n\0",
            "has wings\n\0",
            "nic eth1\n\0",
            "manager other\n\0",
            "unit ssh.service idle\n\0",
            "unit k3s.service tired\n\0",
            "binary /a\x1b[2J\n\0",
            "changed \x1b[2J\n\0",
            "\0\0/etc/config.yaml",
            "\0\0config.yaml\0a: b",
        ] {
            let refused = read(text).err().unwrap_or_else(|| panic!("{text:?} was accepted"));
            assert!(!refused.to_string().chars().any(char::is_control), "{refused}");
        }
        let progress = |text: &str| Progress::read(&text.as_bytes().to_vec().into(), 2);
        assert_eq!(progress("1\ndone\n").unwrap(), Progress { made: vec![1], finished: true });
        assert!(progress("2\n").is_err() && progress("hello\n").is_err());
    }
}
