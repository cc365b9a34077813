//! Finding `harness.yaml` and reading it.

use std::io;

use camino::{Utf8Component, Utf8Path, Utf8PathBuf};
use jiff::civil::Date;
use k3s::release::{BASE_URL_ENV, RELEASE_BASE_URL};
use serde::de::IgnoredAny;
use support::files::{checkout_of, read_document};
use support::text::yaml::{self, Segment, YamlError};

use crate::config::Config;
use crate::config::quarantine::{Quarantine, path};

pub const FILE_NAME: &str = "harness.yaml";
/// The alternative file name.
const SHORT_NAME: &str = "harness.yml";

/// Why the configuration could not be loaded. The user can fix all of these.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read {path}: {source}")]
    Read { path: Utf8PathBuf, source: io::Error },
    /// The file is invalid, or one of its entries has expired.
    #[error("{0}")]
    Yaml(Box<YamlError>),
}

impl From<YamlError> for Error {
    fn from(error: YamlError) -> Self {
        Self::Yaml(Box::new(error))
    }
}

/// A project's configuration, with the text it was read from.
#[derive(Debug, Clone, Default)]
pub struct Project {
    config: Config,
    file: Option<Utf8PathBuf>,
    text: String,
}

impl Project {
    /// Reads the nearest `harness.yaml`, searching from `folder` up to the root of its git repository. Outside a
    /// repository only `folder` is searched, because its parents may belong to other users. Without a file, the
    /// defaults apply.
    pub fn find(folder: &Utf8Path) -> Result<Self, Error> {
        let root = checkout_of(folder.as_std_path()).unwrap_or(folder.as_std_path());
        for place in folder.ancestors().take_while(|place| place.starts_with(root)) {
            let (path, short) = (place.join(FILE_NAME), place.join(SHORT_NAME));
            match read_document(&path) {
                Ok(text) => {
                    if matches!(read_short(&short), Ok(Some(_))) {
                        tracing::warn!("ignoring {short} because {FILE_NAME} also exists");
                    }
                    return Self::parse(text, path);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(Error::Read { path, source }),
            }
            match read_short(&short) {
                Ok(Some(text)) => return Self::parse(text, short),
                Ok(None) => {}
                Err(source) if source.kind() == io::ErrorKind::InvalidData => {
                    return Err(Error::Read { path: short, source });
                }
                // The file may belong to another program.
                Err(error) => tracing::warn!("ignoring {short}: {error}"),
            }
        }
        Ok(Self::default())
    }

    /// Whether a folder has the file, by either of its names.
    #[must_use]
    pub fn is_in(folder: &Utf8Path) -> bool {
        let has_short = || match read_short(&folder.join(SHORT_NAME)) {
            Ok(text) => text.is_some(),
            Err(error) => error.kind() == io::ErrorKind::InvalidData,
        };
        folder.join(FILE_NAME).exists() || has_short()
    }

    /// Reads and checks a text. `file` is not read: errors name it, and paths in the text are relative to its folder.
    pub fn parse(text: String, file: Utf8PathBuf) -> Result<Self, Error> {
        let mut config: Config = if is_empty_yaml(&text) {
            Config::default()
        } else {
            yaml::parse_with_examples(&text, file.as_str(), crate::examples::CONFIG)?
        };
        let folder = file.parent().unwrap_or(Utf8Path::new(""));
        config.run.validate_and_resolve(folder, |field, message| {
            YamlError::at(&text, file.as_str(), &["run".into(), field.into()], message)
        })?;
        if let Some(catalogue) = &mut config.catalogue {
            let plain = |part| matches!(part, Utf8Component::Normal(_) | Utf8Component::CurDir);
            if catalogue.as_str().is_empty() || !catalogue.components().all(plain) {
                let message = format!("invalid catalogue folder `{catalogue}`");
                let error = YamlError::at(&text, file.as_str(), &["catalogue".into()], message);
                return Err(error.expected("a path relative to this file, without `..`, such as failure-modes").into());
            }
            *catalogue = folder.join(&*catalogue);
        }
        for (index, entry) in config.quarantine.iter().enumerate() {
            entry.check(|field, message| YamlError::at(&text, file.as_str(), &path(index, field), message))?;
        }
        Ok(Self { config, file: Some(file), text })
    }

    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    #[must_use]
    pub fn file(&self) -> Option<&Utf8Path> {
        self.file.as_deref()
    }

    /// The line of the file that sets a value; `None` if the value has its default.
    #[must_use]
    pub fn line_of(&self, path: &[Segment]) -> Option<usize> {
        yaml::find(&self.text, path).map(|(line, _)| line)
    }

    /// Returns the k3s release mirror that the file names, and the error to report if neither the command line nor the
    /// environment names one: a checkout must not choose the server. Falling back to the official k3s site would be
    /// wrong too, since the project does not use it.
    #[must_use]
    pub fn unconfirmed_mirror(&self) -> Option<(&str, YamlError)> {
        let mirror = self.config.run.k3s_base_url.as_deref().map(|url| url.trim_end_matches('/'));
        let mirror = mirror.filter(|url| *url != RELEASE_BASE_URL)?;
        let file = self.file.as_ref().map_or(FILE_NAME, |file| file.as_str());
        let message = format!("refusing to download k3s from {mirror}, which is only set in this file");
        let error = YamlError::at(&self.text, file, &["run".into(), "k3s_base_url".into()], message);
        let expected = format!("confirmation with --k3s-base-url {mirror} or {BASE_URL_ENV}={mirror}");
        Some((mirror, error.expected(expected)))
    }

    /// Builds an error that points at a value in the file.
    #[must_use]
    pub fn error_at(&self, path: &[Segment], message: impl Into<String>) -> YamlError {
        let file = self.file.as_ref().map_or(FILE_NAME, |file| file.as_str());
        YamlError::at(&self.text, file, path, message)
    }

    /// Returns the quarantine entries for a scenario, or for a command if `is_command` is set. None of them has
    /// expired.
    ///
    /// # Errors
    /// [`Error::Yaml`] with the location of an expired entry.
    pub fn quarantine_of(&self, test: &str, is_command: bool, today: Date) -> Result<Vec<Quarantine>, Error> {
        if let Some((index, entry)) = self.entries_of(test, is_command).find(|(_, entry)| entry.is_expired(today)) {
            let Quarantine { owner, tracker, expires, .. } = entry;
            let message = format!("the quarantine of {} expired after {expires} ({owner}, {tracker})", entry.label());
            let error = self.error_at(&path(index, Some("expires")), message);
            return Err(error.expected("a later date; if the failure is fixed, remove the entry").into());
        }
        Ok(self.quarantine_in_force(test, is_command, today))
    }

    /// Like [`Project::quarantine_of`], but skips expired entries.
    #[must_use]
    pub fn quarantine_in_force(&self, test: &str, is_command: bool, today: Date) -> Vec<Quarantine> {
        let entries = self.entries_of(test, is_command).map(|(_, entry)| entry);
        entries.filter(|entry| !entry.is_expired(today)).cloned().collect()
    }

    fn entries_of(&self, test: &str, is_command: bool) -> impl Iterator<Item = (usize, &Quarantine)> {
        let is_of_test = move |entry: &Quarantine| entry.test.is_some() == is_command && entry.name() == test;
        self.config.quarantine.iter().enumerate().filter(move |(_, entry)| is_of_test(entry))
    }
}

/// The keys of [`Config`].
const KEYS: [&str; 6] = ["run", "detect", "check", "notify", "quarantine", "catalogue"];

/// Reads `harness.yml`; `None` if it does not exist or belongs to another program.
///
/// # Errors
/// Fails if the file cannot be read, or if its first key looks like a misspelt key of [`Config`]. `InvalidData` means
/// that it is a configuration, but not in UTF-8.
fn read_short(path: &Utf8Path) -> io::Result<Option<String>> {
    match read_document(path) {
        Ok(text) => {
            let key = first_key(&text);
            if let Some(meant) = KEYS.iter().find(|known| yaml::is_typo(key, known)) {
                return Err(io::Error::other(format!("unknown first key `{key}`, did you mean `{meant}`?")));
            }
            let is_ours = KEYS.contains(&key);
            Ok(is_ours.then_some(text))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            // The keys are the same in other encodings.
            let bytes = std::fs::read(path)?;
            if KEYS.contains(&first_key(&String::from_utf8_lossy(&bytes))) { Err(error) } else { Ok(None) }
        }
        Err(error) => Err(error),
    }
}

/// Returns the first key of a text. It distinguishes a configuration from other files named `harness.yml`, such as the
/// CI jobs that `harness init` writes.
fn first_key(text: &str) -> &str {
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    let first = lines.find(|line| line.starts_with(|first: char| first.is_ascii_alphabetic()));
    first.and_then(|first| first.split_once(':')).map_or("", |(key, _)| key)
}

/// Whether a text contains only comments and document markers (`---`).
fn is_empty_yaml(text: &str) -> bool {
    // A document without a value is null.
    let documents = yaml::parse_all::<Option<IgnoredAny>>(text, FILE_NAME);
    matches!(documents, Ok(Some(documents)) if documents.iter().all(|document| document.value.is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str = "\
detect:
  severity: {medium: 0.2}
check:
  window: 14d
  max_failure_rate: 0.3
quarantine:
  - scenario: bonding-vlans
    mode: FM-1
    owner: anna
    reason: etcd loses its leader on the small runners
    tracker: https://issues.example/12
    expires: 2027-01-15
  - {test: go-test, owner: ben, reason: a race, tracker: '#7', expires: 2026-12-31}
";

    fn parsed(text: &str) -> Result<Project, String> {
        Project::parse(text.to_owned(), FILE_NAME.into()).map_err(|error| error.to_string())
    }

    fn day(text: &str) -> Date {
        text.parse().unwrap()
    }

    #[test]
    fn parses_given_values_and_defaults_the_rest() {
        let project = parsed(FULL).unwrap();
        let config = project.config();
        assert_eq!(config.detect.severity, support::stats::SeverityLimits::new(0.2, 0.5, 0.9).unwrap());
        assert_eq!((config.check.window, config.check.min_runs), (crate::config::Age::days(14), 5));
        assert_eq!(config.check.max_failure_rate.map(crate::config::Rate::get), Some(0.3));
        assert_eq!(
            config.quarantine.iter().map(Quarantine::label).collect::<Vec<_>>(),
            ["bonding-vlans (FM-1)", "go-test"]
        );
        for nothing in ["", "# quarantine: []\n\n", "---\n# run:\n", "\u{feff}# run:\n--- # ours\n...\n"] {
            assert_eq!(parsed(nothing).unwrap().config(), &Config::default(), "{nothing:?}");
        }
    }

    #[test]
    fn values_have_line_numbers_and_paths_are_relative_to_the_file() {
        let text = "# one\nrun:\n  k3s: file:bin/k3s\n  lean: false\n  wait_for_host: 1h\ncheck: {window: 14d}\n";
        let project = Project::parse(text.to_owned(), "/repo/harness.yaml".into()).unwrap();
        let options = [("k3s", "file:/repo/bin/k3s"), ("lean", "false"), ("wait_for_host", "1h")];
        assert_eq!(project.config().run.options(), options.map(|(name, value)| (name, value.to_owned())));
        let line = |section: &str, field: &str| project.line_of(&[section.into(), field.into()]);
        assert_eq!([line("run", "lean"), line("check", "window"), line("check", "min_runs")], [Some(4), Some(6), None]);
        assert_eq!(Project::default().line_of(&["run".into()]), None);
    }

    /// This fails when a value is added, so that its author decides whether a checkout may set it.
    #[test]
    fn checkout_can_set_only_the_listed_options() {
        let text = "run:\n  k3s: standin\n  k3s_base_url: https://mirror/k3s\n  airgap_images: none\n  image: mine\n  profile: vlans\n  arch: arm64\n  \
        timing: off\n  lean: true\n  accel: tcg\n  slowdown: 2\n  warm: true\n  wait_for_host: 1h\n";
        let project = parsed(text).unwrap();
        let serialized = serde_json::to_value(&project.config().run).unwrap();
        let schema = serde_json::to_value(schemars::schema_for!(crate::config::RunConfig)).unwrap();
        let names = |value: &serde_json::Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(names(&serialized), names(&schema["properties"]), "all values are said here");
        let options: Vec<&str> = project.config().run.options().into_iter().map(|(name, _)| name).collect();
        assert_eq!(options, crate::config::DECIDED_BY_CHECKOUT);
    }

    #[test]
    fn a_mirror_that_only_the_checkout_names_is_refused_where_it_is_named() {
        let project = parsed("run:\n  k3s_base_url: https://mirror/k3s/\n").unwrap();
        let (mirror, error) = project.unconfirmed_mirror().unwrap();
        assert_eq!(mirror, "https://mirror/k3s");
        insta::assert_snapshot!(error, @r"
    harness.yaml:2:17: refusing to download k3s from https://mirror/k3s, which is only set in this file
      |
    2 |   k3s_base_url: https://mirror/k3s/
      |                 ^^^^^^^^^^^^^^^^^^^
      = in run.k3s_base_url
      = expected confirmation with --k3s-base-url https://mirror/k3s or HARNESS_K3S_BASE_URL=https://mirror/k3s
    ");
        let own = format!("run:\n  k3s_base_url: {RELEASE_BASE_URL}/\n");
        for text in ["run: {lean: true}\n", &own] {
            assert_eq!(parsed(text).unwrap().unconfirmed_mirror(), None);
        }
    }

    #[test]
    fn catalogue_must_be_inside_the_project_folder() {
        let of = |dir: &str| Project::parse(format!("catalogue: {dir}\n"), "/repo/harness.yaml".into());
        assert_eq!(of("ci/failures").unwrap().config().catalogue.as_deref(), Some(Utf8Path::new("/repo/ci/failures")));
        for wrong in ["/etc", "../other", "''"] {
            let error = of(wrong).unwrap_err().to_string();
            assert!(
                error.starts_with("/repo/harness.yaml:1:12: ") && error.contains("invalid catalogue folder"),
                "{error}"
            );
        }
    }

    #[test]
    fn quarantine_entry_matches_only_its_test_and_mode() {
        let entries = parsed(FULL).unwrap().config().quarantine.clone();
        let [one_mode, all] = &entries[..] else { panic!("{entries:?}") };
        assert!(one_mode.covers("bonding-vlans", Some("fm-1"), true));
        assert!(!one_mode.covers("bonding-vlans", Some("FM-2"), true));
        assert!(!one_mode.covers("bonding-vlans", None, true));
        assert!(!one_mode.covers("bonding-vlans-3", Some("FM-1"), true));
        assert!(all.covers("go-test", None, true) && all.covers("go-test", Some("FM-2"), true));
        assert!(!all.covers("go-test", None, false), "the environment is not in quarantine");
        assert!(one_mode.covers("bonding-vlans", Some("FM-1"), false), "unless it is named");
    }

    #[test]
    fn an_entry_holds_to_the_end_of_its_day_and_then_fails_its_own_test_only() {
        let project = parsed(FULL).unwrap();
        let of = |test, today| project.quarantine_of(test, false, day(today)).map(|entries| entries.len());
        assert_eq!(of("bonding-vlans", "2027-01-15").unwrap(), 1);
        assert_eq!(of("smoke", "2030-01-01").unwrap(), 0);
        let error = of("bonding-vlans", "2027-01-16").unwrap_err().to_string();
        insta::assert_snapshot!(error, @r"
    harness.yaml:12:14: the quarantine of bonding-vlans (FM-1) expired after 2027-01-15 (anna, https://issues.example/12)
       |
    12 |     expires: 2027-01-15
       |              ^^^^^^^^^^
       = in quarantine[0].expires
       = expected a later date; if the failure is fixed, remove the entry
    ");
    }

    #[test]
    fn what_is_wrong_has_its_place() {
        let entry = "quarantine:\n  - {scenario: a, owner: b, reason: c, tracker: d, expires: 2027-01-15}\n";
        let cases = [
            "quarantin: []\n".to_owned(),
            "detect: {severity: {medium: 0.7}}\n".to_owned(),
            "check:\n  max_failure_rate: 30\n".to_owned(),
            "check:\n  window: a week\n".to_owned(),
            "run: {accel: hvf}\n".to_owned(),
            "run:\n  k3s: file:/usr/bin/k3s\n".to_owned(),
            "run:\n  lean: true\n  airgap_images: file:../images.tar\n".to_owned(),
            "run:\n  k3s_base_url: https://me:secret@mirror/k3s\n".to_owned(),
            "run: {image: ../other}\n".to_owned(),
            "run: {wait_for_host: 1 month}\n".to_owned(),
            entry.replace("2027-01-15", "soon"),
            entry.replace("owner: b", "owner: ''"),
            entry.replace("scenario: a", "test: b, scenario: a"),
            entry.replace("scenario: a, ", ""),
            entry.replace(", tracker: d", ""),
        ];
        let errors: Vec<String> = cases.iter().map(|text| parsed(text).unwrap_err()).collect();
        insta::assert_snapshot!(errors.join("\n\n"));
    }

    #[test]
    fn the_nearest_file_counts_up_to_the_repositorys_root() {
        let dir = tempfile::tempdir().unwrap();
        let top = Utf8Path::from_path(dir.path()).unwrap();
        let inner = top.join("repository/tests/deep");
        std::fs::create_dir_all(&inner).unwrap();
        let find_file = |from: &Utf8Path| Project::find(from).unwrap().file().map(ToOwned::to_owned);
        let write = |path: &str| {
            let path = top.join(path);
            std::fs::write(&path, FULL).unwrap();
            Some(path)
        };
        write("harness.yaml");
        assert_eq!(find_file(&inner), None, "outside of a repository, what lies above is anybody's");
        std::fs::create_dir(top.join("repository/.git")).unwrap();
        assert_eq!(find_file(&inner), None);
        let root = write("repository/harness.yaml");
        assert_eq!(find_file(&inner), root);
        let nearer = write("repository/tests/harness.yaml");
        assert_eq!((find_file(&inner), find_file(&top.join("repository"))), (nearer, root));
        std::fs::create_dir(inner.join("harness.yaml")).unwrap();
        assert!(Project::find(&inner).unwrap_err().to_string().contains("not a regular file"));
    }

    #[test]
    fn keys_constant_matches_the_schema() {
        let schema = serde_json::to_value(schemars::schema_for!(crate::config::Config)).unwrap();
        let mut known = KEYS;
        known.sort_unstable();
        let mut keys: Vec<&String> = schema["properties"].as_object().unwrap().keys().collect();
        keys.sort_unstable();
        assert_eq!(keys, known);
    }

    #[test]
    fn the_file_may_end_in_yml_unless_a_ci_system_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        let find_file =
            || Project::find(folder).map(|project| project.file().and_then(Utf8Path::file_name).map(str::to_owned));
        let write = |name: &str, text: &str| std::fs::write(folder.join(name), text).unwrap();
        // `harness init` has written it.
        write("harness.yml", include_str!("../../../../ci/gitlab/harness.yml"));
        assert_eq!(find_file().unwrap(), None);
        write("harness.yml", FULL);
        assert_eq!(find_file().unwrap().as_deref(), Some("harness.yml"));
        write("harness.yaml", FULL);
        assert_eq!(find_file().unwrap().as_deref(), Some("harness.yaml"));
        // Anything else with that name used to be ignored, and must not become an error.
        for name in ["harness.yml", "harness.yaml"] {
            std::fs::remove_file(folder.join(name)).unwrap();
        }
        std::fs::create_dir(folder.join("harness.yml")).unwrap();
        assert_eq!(find_file().unwrap(), None);
    }

    #[test]
    fn errors_are_also_reported_for_the_yml_extension() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        for (bytes, why) in [
            (&b"# f\xfcr uns\nrun: {lean: true}\n"[..], "failed to read harness.yml: line 1, column 4 is not UTF-8"),
            (&b"run:\n  laen: true\n"[..], "harness.yml:2:3: unknown field `laen`"),
        ] {
            std::fs::write(folder.join("harness.yml"), bytes).unwrap();
            let error = Project::find(folder).unwrap_err().to_string().replace(&format!("{folder}/"), "");
            assert!(error.starts_with(why) && Project::is_in(folder), "{error}");
        }
        for foreign_file in [&b"name: B\xfcro\n"[..], b"runner: {run: x}\n", b"rules: []\n", b"checks: [links]\n"] {
            std::fs::write(folder.join("harness.yml"), foreign_file).unwrap();
            assert!(Project::find(folder).unwrap().file().is_none() && !Project::is_in(folder), "{foreign_file:?}");
        }
    }
}
