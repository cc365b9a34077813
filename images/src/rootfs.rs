//! The root file system of a suite and its packages, as a tar made by mmdebstrap.

use std::collections::BTreeSet;

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::hex;
use crate::recipe::Recipe;

/// Version of this build step. Increase it when the same arguments produce a different root file system.
const BUILD_VERSION: u32 = 1;

/// Runs mmdebstrap with the scratch folder for its temporary files. No initrd is generated (Debian's kernel hook
/// honours `INITRD=No`), since images use the harness's own.
pub(crate) const SCRIPT: &str = "export TMPDIR=\"$1\" INITRD=No\nshift\nexec mmdebstrap \"$@\"";

/// Removes from the tree the build machine's settings, SSH host keys (each node gets its own from its seed) and package
/// lists.
const STRIP_HOOK: &str = "rm -rf \"$1\"/etc/ssh/ssh_host_*_key* \"$1\"/etc/hostname \"$1\"/etc/resolv.conf \
     \"$1\"/etc/apt/apt.conf.d/99mmdebstrap \"$1\"/boot/initrd.img* \"$1\"/var/lib/apt/lists/* \"$1\"/var/log/apt \
     \"$1\"/var/log/*.log \"$1\"/var/cache/debconf/*-old";

/// Replaces apt's sources in the tree: they are the build machine's and may contain passwords. The examples that come with
/// apt name Debian's public mirror for this release. Like the sources, this is not part of the key.
const SOURCES_HOOK: &str = "cd \"$1\" && rm -rf etc/apt/sources.list etc/apt/sources.list.d/* && \
     find usr/share/doc/apt/examples -name '*sources*' -exec cp -t etc/apt/sources.list.d {} +";

/// Names of the files that mmdebstrap reads an [`AptSetup`] from. It recognizes a source list by its suffix.
const SOURCES_FILE: &str = "mirrors.list";
const OPTIONS_FILE: &str = "options.conf";

/// The path of Debian's archive keys below `/usr/share`, as installed by `debian-archive-keyring` on Debian and Ubuntu.
const KEYRING: &str = "keyrings/debian-archive-keyring.gpg";

/// Finds Debian's archive keys, with which mmdebstrap verifies packages; `None` if this machine does not have them.
/// Other distributions may keep them in another data folder (`XDG_DATA_DIRS`).
#[must_use]
pub fn archive_keyring() -> Option<Utf8PathBuf> {
    let shared = std::env::var("XDG_DATA_DIRS").unwrap_or_default();
    let folders = ["/usr/share"].into_iter().chain(shared.split(':').filter(|folder| folder.starts_with('/')));
    folders.map(|folder| Utf8Path::new(folder).join(KEYRING)).find(|path| path.exists())
}

/// A root file system to be built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RootfsSpec {
    pub(crate) arch: Arch,
    pub(crate) suite: String,
    pub(crate) packages: BTreeSet<String>,
    pub(crate) exclude: BTreeSet<String>,
}

/// Where packages come from. This depends on the machine that builds, not on what is built, so it is not part of the
/// key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AptSetup {
    /// Lines of a `sources.list`. Empty means the archive's default mirrors.
    pub(crate) sources: Vec<String>,
    /// apt options, such as a proxy.
    pub(crate) options: Vec<String>,
}

impl AptSetup {
    /// Writes the files that [`RootfsSpec::argv`] names. Sources and proxies may contain passwords, so they are kept
    /// off the command line, which every user can read. `folder` must be accessible only to its owner.
    pub(crate) fn write(&self, folder: &Utf8Path) -> Result<(), Error> {
        let text = |lines: &[String], end: &str| lines.iter().map(|line| format!("{line}{end}\n")).collect::<String>();
        for (name, text) in [(SOURCES_FILE, text(&self.sources, "")), (OPTIONS_FILE, text(&self.options, ";"))] {
            let path = folder.join(name);
            std::fs::write(&path, text).map_err(Error::io("write", &path))?;
        }
        Ok(())
    }
}

impl RootfsSpec {
    /// The root file system for a recipe's images. `more` are the packages that its binaries need in addition.
    pub(crate) fn of(recipe: &Recipe, more: impl IntoIterator<Item = String>) -> Self {
        let packages = recipe.packages.iter().cloned().chain(more).collect();
        Self { arch: recipe.arch, suite: recipe.suite.clone(), packages, exclude: recipe.exclude.clone() }
    }

    /// Digest of everything that decides what is in the tree, hexadecimal. Mirrors, proxies and the host's architecture
    /// are not in it.
    pub(crate) fn key(&self) -> String {
        let mut hash = Sha256::new();
        hash.update(format!("rootfs {BUILD_VERSION} {}\n", self.arch.spec().uname));
        for part in self.fixed_args().iter().chain([&self.suite, &SCRIPT.to_owned()]) {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part.as_bytes());
        }
        let mut key = hex(&hash.finalize());
        key.truncate(crate::store::ID_LEN);
        key
    }

    fn fixed_args(&self) -> Vec<String> {
        let packages: Vec<&str> = self.packages.iter().map(String::as_str).collect();
        let mut args: Vec<String> = ["--mode=root", "--variant=apt", "--format=tar"].map(str::to_owned).to_vec();
        args.extend(self.exclude.iter().map(|pattern| format!("--dpkgopt=path-exclude={pattern}")));
        args.push("--dpkgopt=path-include=/usr/share/doc/apt/examples/*sources*".to_owned());
        // The files need no fsync: an incomplete tree is thrown away.
        args.push("--dpkgopt=force-unsafe-io".to_owned());
        args.push("--aptopt=APT::Install-Recommends \"false\"".to_owned());
        args.push(format!("--include={}", packages.join(",")));
        args.push(format!("--customize-hook={STRIP_HOOK}"));
        args
    }

    /// The arguments of [`SCRIPT`] that build the tree and write it to `out`. `apt` must have been written to the
    /// folder `apt_files`.
    pub(crate) fn argv(&self, apt: &AptSetup, apt_files: &Utf8Path, out: &Utf8Path) -> Vec<String> {
        let mut args = self.fixed_args();
        if self.arch.is_foreign() {
            // mmdebstrap's own check of the emulator needs another package. Its log shows the progress.
            args.extend([
                format!("--architectures={}", self.arch),
                "--skip=check/qemu".to_owned(),
                "--verbose".to_owned(),
            ]);
        }
        args.push(format!("--customize-hook={SOURCES_HOOK}"));
        args.push(format!("--aptopt={}", apt_files.join(OPTIONS_FILE)));
        // Packages come from the archive's default mirrors here. This machine's apt may belong to another distribution
        // and not trust Debian's keys.
        if let (true, Some(keyring)) = (apt.sources.is_empty(), archive_keyring()) {
            args.push(format!("--keyring={keyring}"));
        }
        args.push(self.suite.clone());
        args.push(out.to_string());
        if !apt.sources.is_empty() {
            args.push(apt_files.join(SOURCES_FILE).into_string());
        }
        args
    }
}

/// Extracts from `apt-config dump` the options that may be needed to reach a mirror.
pub(crate) fn apt_options(dump: &str) -> Vec<String> {
    const PREFIXES: &[&str] = &[
        "Acquire::http::",
        "Acquire::https::",
        "Acquire::Check-Valid-Until ",
        "Acquire::Retries ",
        "Acquire::ForceIPv4 ",
        "Acquire::ForceIPv6 ",
    ];
    let wanted = |line: &&str| {
        let set = !line.ends_with("\"\";");
        set && PREFIXES
            .iter()
            .any(|prefix| line.get(..prefix.len()).is_some_and(|head| head.eq_ignore_ascii_case(prefix)))
    };
    dump.lines().map(str::trim).filter(wanted).map(|line| line.trim_end_matches(';').to_owned()).collect()
}

/// Extracts the folder of apt's sources from `apt-config dump`.
pub(crate) fn apt_folder(dump: &str) -> Utf8PathBuf {
    let value = |name: &str, default: &str| {
        let mut lines = dump.lines().filter_map(|line| line.split_once(' '));
        let found = lines.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim_end_matches(';'));
        found.map_or(default, |value| value.trim_matches('"')).to_owned()
    };
    Utf8PathBuf::from(value("Dir", "/")).join(value("Dir::Etc", "etc/apt"))
}

/// The machine's own sources for `suite`, as lines for mmdebstrap; empty if there are none. Only includes the suite,
/// its updates and its security updates, component main, from sources signed by Debian's archive keys. A source keeps
/// its [`OPTIONS`]: apt may trust a keyring for that source alone, or accept an archive only because of them.
pub(crate) fn apt_sources(files: &[(Utf8PathBuf, String)], suite: &str) -> Vec<String> {
    let mut lines = BTreeSet::new();
    for (path, text) in files {
        if path.extension() == Some("sources") {
            for stanza in text.split("\n\n") {
                lines.extend(parse_deb822_stanza(stanza, suite));
            }
        } else {
            lines.extend(text.lines().filter_map(|line| parse_one_line_source(line, suite)));
        }
    }
    // If the suite itself is missing (for example, the machine only lists its updates), the default mirrors are the
    // better source.
    let has_base = lines.iter().any(|line| line.rsplit(' ').nth(1) == Some(suite));
    if has_base { lines.into_iter().collect() } else { Vec::new() }
}

/// The options that determine whether apt trusts a source (sources.list(5)).
const OPTIONS: [&str; 3] = ["signed-by", "trusted", "check-valid-until"];

/// Whether `candidate` is the suite, its updates or its security updates.
fn belongs_to_suite(candidate: &str, suite: &str) -> bool {
    candidate == suite || matches!(candidate.strip_prefix(suite), Some("-updates" | "-security"))
}

fn signed_by_debian(value: &str) -> bool {
    value.split(['/', ',', ' ']).any(|part| part.starts_with("debian-archive-"))
}

fn parse_one_line_source(line: &str, suite: &str) -> Option<String> {
    let rest = line.trim().strip_prefix("deb ")?.trim();
    let (options, rest) = match rest.strip_prefix('[') {
        Some(inner) => inner.split_once(']')?,
        None => ("", rest),
    };
    let given = options.split_whitespace().filter_map(|option| option.split_once('='));
    let options: Vec<(&str, &str)> = given.filter(|(name, _)| OPTIONS.contains(name)).collect();
    let mut fields = rest.split_whitespace();
    let (uri, found) = (fields.next()?, fields.next()?);
    let is_wanted =
        may_be_debian_source(&options) && belongs_to_suite(found, suite) && fields.any(|component| component == "main");
    is_wanted.then(|| source(&options, uri, found))
}

/// Whether a source with these options may be one of Debian's: it names Debian's keys, or none.
fn may_be_debian_source(options: &[(&str, &str)]) -> bool {
    options.iter().all(|(name, value)| *name != "signed-by" || signed_by_debian(value))
}

fn source(options: &[(&str, &str)], uri: &str, suite: &str) -> String {
    let options: Vec<String> = options.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let options = if options.is_empty() { String::new() } else { format!("[{}] ", options.join(" ")) };
    format!("deb {options}{uri} {suite} main")
}

fn parse_deb822_stanza(stanza: &str, suite: &str) -> Vec<String> {
    let field = |name: &str| -> Option<String> {
        let mut lines = stanza
            .lines()
            .filter(|line| !line.starts_with('#'))
            .skip_while(|line| !line.split_once(':').is_some_and(|(key, _)| key.eq_ignore_ascii_case(name)));
        let first = lines.next()?.split_once(':')?.1.to_owned();
        let more = lines.take_while(|line| line.starts_with([' ', '\t']));
        Some(more.fold(first, |text, line| text + " " + line))
    };
    let has = |name: &str, word: &str| field(name).is_some_and(|value| value.split_whitespace().any(|w| w == word));
    if !has("Types", "deb") || !has("Components", "main") || has("Enabled", "no") {
        return Vec::new();
    }
    let values = OPTIONS.map(|name| field(name).map(|value| value.split_whitespace().collect::<Vec<_>>().join(",")));
    let options: Vec<(&str, &str)> =
        OPTIONS.iter().zip(&values).filter_map(|(name, value)| Some((*name, value.as_deref()?))).collect();
    if !may_be_debian_source(&options) {
        return Vec::new();
    }
    let (uris, suites) = (field("URIs").unwrap_or_default(), field("Suites").unwrap_or_default());
    let pairs = uris.split_whitespace().flat_map(|uri| {
        suites
            .split_whitespace()
            .filter(|found| belongs_to_suite(found, suite))
            .map(|found| source(&options, uri, found))
            .collect::<Vec<_>>()
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> RootfsSpec {
        RootfsSpec {
            arch: Arch::HOST,
            suite: "bookworm".to_owned(),
            packages: ["systemd", "curl"].map(str::to_owned).into(),
            exclude: ["/usr/share/man/*".to_owned()].into(),
        }
    }

    #[test]
    fn key_depends_on_the_content_only() {
        let base = spec();
        assert_eq!(base.key(), spec().key());
        let mut more = spec();
        more.packages.insert("socat".to_owned());
        assert_ne!(base.key(), more.key());
        let mut other = spec();
        other.exclude.clear();
        assert_ne!(base.key(), other.key());
        assert_ne!(base.key(), RootfsSpec { arch: base.arch.other(), ..spec() }.key());
    }

    #[test]
    fn apt_credentials_are_passed_in_files_not_arguments() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        let source = "deb http://ci:TOKEN@m/debian bookworm main";
        let option = "Acquire::http::Proxy \"http://me:TOKEN@p:3128\"";
        let apt = AptSetup { sources: vec![source.to_owned()], options: vec![option.to_owned()] };
        apt.write(folder).unwrap();
        let argv = spec().argv(&apt, folder, Utf8Path::new("/o.tar"));
        assert!(argv.contains(&"--include=curl,systemd".to_owned()), "{argv:?}");
        assert!(!argv.iter().any(|arg| arg.contains("TOKEN")), "{argv:?}");
        let [.., options, suite, out, sources] = &argv[..] else { panic!("{argv:?}") };
        assert_eq!((suite.as_str(), out.as_str()), ("bookworm", "/o.tar"));
        let read = |path: &str| std::fs::read_to_string(path).unwrap();
        assert_eq!(read(options.strip_prefix("--aptopt=").unwrap()), format!("{option};\n"));
        assert_eq!(read(sources), format!("{source}\n"));
    }

    #[test]
    fn no_source_of_this_machine_stays_in_the_tree() {
        let dir = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(dir.path()).unwrap();
        let (list, folder) = (root.join("etc/apt/sources.list"), root.join("etc/apt/sources.list.d"));
        std::fs::create_dir_all(&folder).unwrap();
        for file in [&list, &folder.join("0000mirrors.list")] {
            std::fs::write(file, "deb http://ci:TOKEN@m/debian bookworm main\n").unwrap();
        }
        let examples = root.join("usr/share/doc/apt/examples");
        std::fs::create_dir_all(&examples).unwrap();
        std::fs::write(examples.join("debian.sources"), "").unwrap();
        let argv = spec().argv(&AptSetup::default(), root, Utf8Path::new("/o.tar"));
        for hook in argv.iter().filter_map(|arg| arg.strip_prefix("--customize-hook=")) {
            let status = std::process::Command::new("sh").args(["-c", hook, "sh", root.as_str()]).status().unwrap();
            assert!(status.success(), "{hook}");
        }
        let left: Vec<_> = folder.read_dir_utf8().unwrap().map(|file| file.unwrap().file_name().to_owned()).collect();
        assert!(!list.exists() && left == ["debian.sources"], "{left:?}");
    }

    #[test]
    fn only_debian_sources_of_the_host_are_used() {
        let files = [
            (
                Utf8PathBuf::from("debian.sources"),
                "Types: deb\n# a note\nURIs: http://deb.debian.org/debian\nSuites: bookworm bookworm-updates\n\
                 Components: main\nSigned-By: /usr/share/keyrings/debian-archive-keyring.gpg\n\n\
                 Types: deb\nURIs: http://sec/debian-security\nSuites: bookworm-security\nComponents: main\n\n\
                 Types: deb\nURIs: https://deb.nodesource.com/node_20.x\nSuites: nodistro\nComponents: main\n"
                    .to_owned(),
            ),
            (
                Utf8PathBuf::from("x.list"),
                "deb https://packages.cloud.google.com/apt cloud-sdk-bookworm main\n\
                 deb [arch=amd64 signed-by=/etc/apt/keyrings/docker.gpg] https://download.docker.com/linux/debian bookworm main\n\
                 # deb http://old/debian bookworm main\n\
                 deb http://local/debian bookworm contrib\n"
                    .to_owned(),
            ),
        ];
        assert_eq!(
            apt_sources(&files, "bookworm"),
            [
                "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm main",
                "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm-updates main",
                "deb http://sec/debian-security bookworm-security main",
            ]
        );
        assert!(apt_sources(&files, "trixie").is_empty());
        let listed = "deb [signed-by=/k/debian-archive-keyring.gpg] http://m/debian bookworm main".to_owned();
        assert_eq!(apt_sources(&[("a.list".into(), listed.clone())], "bookworm"), [listed]);
        let only_security = [(Utf8PathBuf::from("a.list"), "deb http://sec/ bookworm-security main".to_owned())];
        assert!(apt_sources(&only_security, "bookworm").is_empty());
    }

    #[test]
    fn a_mirror_is_trusted_as_on_this_machine() {
        let one_line = "deb [ arch=amd64 trusted=yes check-valid-until=no ] http://m/debian bookworm main".to_owned();
        let stanza = "Types: deb\nURIs: http://m/debian\nSuites: bookworm\nComponents: main\nTrusted: yes\n\
                      Check-Valid-Until: no\nArchitectures: amd64\n"
            .to_owned();
        for (name, text) in [("a.list", one_line), ("a.sources", stanza)] {
            let found = apt_sources(&[(name.into(), text)], "bookworm");
            assert_eq!(found, ["deb [trusted=yes check-valid-until=no] http://m/debian bookworm main"], "{name}");
        }
    }

    #[test]
    fn default_mirrors_are_verified_with_debian_keys() {
        let argv = |apt: &AptSetup| spec().argv(apt, Utf8Path::new("/apt"), Utf8Path::new("/o.tar"));
        let named = |argv: Vec<String>| argv.iter().any(|arg| arg.starts_with("--keyring="));
        assert_eq!(named(argv(&AptSetup::default())), archive_keyring().is_some());
        let sources = vec!["deb http://m/debian bookworm main".to_owned()];
        assert!(!named(argv(&AptSetup { sources, options: Vec::new() })), "what the machine uses it trusts");
    }

    #[test]
    fn apt_folder_is_read_from_the_config_dump() {
        assert_eq!(
            apt_folder("APT \"\";\nDir \"/\";\nDir::Etc \"etc/apt\";\nDir::Etc::main \"apt.conf\";\n"),
            "/etc/apt"
        );
        assert_eq!(apt_folder("Dir \"/\";\nDir::Etc \"/tmp/ubuntu/apt\";\n"), "/tmp/ubuntu/apt");
        assert_eq!(apt_folder(""), "/etc/apt");
    }

    #[test]
    fn proxy_options_are_kept_and_empty_ones_dropped() {
        let dump = "APT::Architecture \"amd64\";\nAcquire::http::Proxy \"http://p:3128\";\nAcquire::https::Proxy \"\";\n\
                    Acquire::Check-Valid-Until \"false\";\nAcquire::Languages \"none\";\n";
        assert_eq!(
            apt_options(dump),
            ["Acquire::http::Proxy \"http://p:3128\"", "Acquire::Check-Valid-Until \"false\""]
        );
    }
}
