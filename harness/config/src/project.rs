//! Finding `harness.yaml` and reading it.

use std::io;

use camino::{Utf8Component, Utf8Path, Utf8PathBuf};
use files::{checkout_of, read_document};
use images::download::{BASE_URL_ENV, RELEASE_BASE_URL};
use jiff::civil::Date;
use serde::de::IgnoredAny;
use text::yaml::{self, Segment, YamlError};

use crate::Config;
use crate::quarantine::{Quarantine, path};

/// The file's name.
pub const FILE_NAME: &str = "harness.yaml";
/// The alternative file name.
const SHORT_NAME: &str = "harness.yml";

/// Why the configuration could not be loaded. The user can fix all of these.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file could not be read.
    #[error("could not read {path}: {source}")]
    Read {
        /// The file.
        path: Utf8PathBuf,
        /// The system's error.
        source: io::Error,
    },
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
    ///
    /// # Errors
    /// [`Error`] if a file exists but is unreadable or invalid.
    pub fn find(folder: &Utf8Path) -> Result<Self, Error> {
        let root = checkout_of(folder.as_std_path()).unwrap_or(folder.as_std_path());
        for place in folder.ancestors().take_while(|place| place.starts_with(root)) {
            let (path, short) = (place.join(FILE_NAME), place.join(SHORT_NAME));
            match read_document(&path) {
                Ok(text) => {
                    if matches!(read_short(&short), Ok(Some(_))) {
                        tracing::warn!("{short} is not read: {FILE_NAME} is there, too");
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
                Err(error) => tracing::warn!("{short} is not read: {error}"),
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
    ///
    /// # Errors
    /// [`Error::Yaml`].
    pub fn parse(text: String, file: Utf8PathBuf) -> Result<Self, Error> {
        let mut config: Config =
            if is_empty_yaml(&text) { Config::default() } else { yaml::parse(&text, file.as_str())? };
        let folder = file.parent().unwrap_or(Utf8Path::new(""));
        config.run.validate_and_resolve(folder, |field, message| {
            YamlError::at(&text, file.as_str(), &["run".into(), field.into()], message)
        })?;
        if let Some(catalogue) = &mut config.catalogue {
            let plain = |part| matches!(part, Utf8Component::Normal(_) | Utf8Component::CurDir);
            if catalogue.as_str().is_empty() || !catalogue.components().all(plain) {
                let message = format!("`{catalogue}` is no folder here or below");
                let error = YamlError::at(&text, file.as_str(), &["catalogue".into()], message);
                return Err(error.expected("a folder in that of this file, without `..`").into());
            }
            *catalogue = folder.join(&*catalogue);
        }
        for (index, entry) in config.quarantine.iter().enumerate() {
            entry.check(|field, message| YamlError::at(&text, file.as_str(), &path(index, field), message))?;
        }
        Ok(Self { config, file: Some(file), text })
    }

    /// The settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The file, if there is one.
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
        let message = format!("k3s would be downloaded from {mirror}, and only this file says so");
        let error = YamlError::at(&self.text, file, &["run".into(), "k3s_base_url".into()], message);
        let expected =
            format!("the same from whoever starts the run: --k3s-base-url {mirror}, or {BASE_URL_ENV}={mirror}");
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
            let message = format!("the quarantine of {} ended with {expires}: {owner}, {tracker}", entry.label());
            let error = self.error_at(&path(index, Some("expires")), message);
            return Err(error.expected("a later day if the failure is not fixed yet, or no entry if it is").into());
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
                return Err(io::Error::other(format!("it begins with `{key}`, did you mean `{meant}`?")));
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
mod tests;
