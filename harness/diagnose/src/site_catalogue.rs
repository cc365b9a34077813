//! Site-specific modes: a folder of YAML files in the same format as the shipped ones.
//!
//! A new release may add look-alikes and signs whose names a site already uses. The site's modes keep working.

use std::collections::HashSet;
use std::io;

use camino::{Utf8Path, Utf8PathBuf};
use support::text::yaml::{Segment, YamlError};
use verdict::{Catalogue, CatalogueError, Kind, Mode};

/// Why a site's catalogue cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Yaml(Box<YamlError>),
    #[error("failed to read the catalogue {path}")]
    Io { path: Utf8PathBuf, source: io::Error },
    #[error(transparent)]
    Catalogue(#[from] CatalogueError),
    #[error(transparent)]
    Shipped(#[from] verdict::shipped::Error),
}

/// Maximum number of files in a site's catalogue.
const FILES_MAX: usize = 256;
/// Maximum length of an id, in bytes.
const ID_BYTES_MAX: usize = 64;

struct SiteFile {
    name: String,
    text: String,
    mode: Mode,
}

/// Loads the shipped catalogue together with the modes in `dir`.
///
/// # Errors
/// Returns [`Error`]. Errors in a file include the line and column.
pub fn load(dir: &Utf8Path) -> Result<Catalogue, Error> {
    let files = read(dir)?;
    let mut shipped = verdict::shipped::modes()?;
    for file in &files {
        check_id(file, &shipped, &files)?;
    }
    let mut own: Vec<Mode> = files.iter().map(|file| file.mode.clone()).collect();
    prefix_conflicting_signs(&mut shipped, &own);
    replace_look_alikes(&mut shipped, &mut own);
    let modes = shipped.into_iter().chain(own).collect();
    let catalogue = Catalogue::from_modes(modes).map_err(|error| locate_error(error, &files))?;
    // The examples are a mode's test, which runs whenever the modes are loaded.
    for (id, sign, example) in catalogue.wrong_examples() {
        let Some(file) = files.iter().find(|file| file.mode.id == id) else { continue };
        let index = file.mode.signs.iter().position(|one| one.name == sign).unwrap_or(0);
        let path: Vec<Segment> = vec!["signs".into(), index.into(), "name".into()];
        let message = format!("sign {sign:?} gives the wrong result for this example: {example}");
        return Err(Error::Yaml(Box::new(YamlError::at(&file.text, &file.name, &path, message))));
    }
    Ok(catalogue)
}

/// Prefixes each shipped sign whose name a site also uses. Site modes then refer to the site's sign, and shipped modes
/// to the shipped one.
fn prefix_conflicting_signs(shipped: &mut [Mode], own: &[Mode]) {
    let taken: HashSet<&str> = own.iter().flat_map(|mode| &mode.signs).map(|sign| sign.name.as_str()).collect();
    let rename = |name: &mut String| {
        if taken.contains(name.as_str()) {
            name.insert_str(0, "harness:");
        }
    };
    for mode in shipped {
        for sign in &mut mode.signs {
            rename(&mut sign.name);
            sign.recovered_by.iter_mut().for_each(rename);
        }
        for rule in &mut mode.rules {
            for exclude in &mut rule.none {
                rename(&mut exclude.sign);
                exclude.until.iter_mut().for_each(rename);
            }
            let others = [&mut rule.outnumbered_by, &mut rule.unless_recovered_by, &mut rule.recovered_by];
            rule.all.iter_mut().chain(others).flatten().for_each(rename);
        }
        mode.remedy_if.iter_mut().for_each(|one| rename(&mut one.sign));
        mode.confirmed_by.iter_mut().for_each(rename);
    }
}

/// Removes each shipped look-alike whose id a site's mode also uses. Its signs move to that mode, since rules of other
/// shipped modes may refer to them.
fn replace_look_alikes(shipped: &mut Vec<Mode>, own: &mut [Mode]) {
    for mode in own {
        let Some(at) = shipped.iter().position(|other| other.id.eq_ignore_ascii_case(&mode.id)) else { continue };
        mode.signs.extend(shipped.remove(at).signs);
        for other in shipped.iter_mut() {
            let named = [&mut other.explains, &mut other.contributing, &mut other.looks_like].into_iter();
            let named = named.chain(other.rules.iter_mut().map(|rule| &mut rule.possibilities)).flatten();
            named.filter(|id| id.eq_ignore_ascii_case(&mode.id)).for_each(|id| id.clone_from(&mode.id));
        }
    }
}

fn read(dir: &Utf8Path) -> Result<Vec<SiteFile>, Error> {
    let io = |source| Error::Io { path: dir.to_owned(), source };
    let mut paths: Vec<Utf8PathBuf> = Vec::new();
    for entry in dir.read_dir_utf8().map_err(io)? {
        let path = entry.map_err(io)?.into_path();
        if matches!(path.extension(), Some("yaml" | "yml")) {
            paths.push(path);
        }
        if paths.len() > FILES_MAX {
            return Err(io(io::Error::other(format!("more than {FILES_MAX} files"))));
        }
    }
    if paths.is_empty() {
        return Err(io(io::Error::other("no *.yaml files found")));
    }
    paths.sort();
    paths
        .into_iter()
        .map(|path| {
            let text =
                support::files::read_document(&path).map_err(|source| Error::Io { path: path.clone(), source })?;
            let name = path.into_string();
            let mode = support::text::yaml::parse(&text, &name).map_err(|error| Error::Yaml(Box::new(error)))?;
            Ok(SiteFile { name, text, mode })
        })
        .collect()
}

fn check_id(file: &SiteFile, shipped: &[Mode], files: &[SiteFile]) -> Result<(), Error> {
    let id = &file.mode.id;
    let wrong = |message: String| {
        let error = YamlError::at(&file.text, &file.name, &["id".into()], message);
        Err(Error::Yaml(Box::new(error.expected("a custom id, such as `SITE-1`"))))
    };
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if id.is_empty() || id.len() > ID_BYTES_MAX || !id.chars().all(plain) {
        return wrong(format!("invalid id {id:?}: use at most {ID_BYTES_MAX} letters, digits, `-`, `_` and `.`"));
    }
    if shipped.iter().any(|mode| mode.kind != Kind::LookAlike && mode.id.eq_ignore_ascii_case(id)) {
        return wrong(format!("{id} is a built-in mode"));
    }
    let first = files.iter().find(|other| other.mode.id.eq_ignore_ascii_case(id));
    match first.filter(|first| first.name != file.name) {
        Some(first) => wrong(format!("{id} is already defined in {}", first.name)),
        None => Ok(()),
    }
}

/// Adds the position in the site's file to a catalogue error, if the error concerns such a file.
fn locate_error(error: CatalogueError, files: &[SiteFile]) -> Error {
    match path_of(&error, files) {
        Some((file, path)) => Error::Yaml(Box::new(YamlError::at(&file.text, &file.name, &path, error.to_string()))),
        None => Error::Catalogue(error),
    }
}

fn path_of<'a>(error: &CatalogueError, files: &'a [SiteFile]) -> Option<(&'a SiteFile, Vec<Segment>)> {
    let file = |id: &str| files.iter().find(|file| file.mode.id == id);
    let sign = |file: &SiteFile, name: &str| file.mode.signs.iter().position(|sign| sign.name == name);
    Some(match error {
        CatalogueError::Pattern { mode, what: "remedy_if", .. } => (file(mode)?, vec!["remedy_if".into()]),
        CatalogueError::Pattern { mode, sign: name, what, .. } => {
            let file = file(mode)?;
            (file, vec!["signs".into(), sign(file, name)?.into(), (*what).into()])
        }
        CatalogueError::Sign { mode, sign: name, .. } => {
            let file = file(mode)?;
            (file, vec!["signs".into(), sign(file, name)?.into(), "name".into()])
        }
        CatalogueError::DuplicateSign { sign: name, second, .. } => {
            let file = file(second)?;
            let last = file.mode.signs.iter().rposition(|sign| sign.name == *name)?;
            (file, vec!["signs".into(), last.into(), "name".into()])
        }
        CatalogueError::Rule { mode, rule, .. } => {
            let file = file(mode)?;
            let index = file.mode.rules.iter().position(|one| one.name == *rule)?;
            (file, vec!["rules".into(), index.into(), "name".into()])
        }
        CatalogueError::UnknownMode { mode, field, .. } => (file(mode)?, vec![(*field).into()]),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const GOOD: &str = "id: SITE-1\nname: the lab's switch\nsummary: The switch ate it.\nclass: configuration\nattribution: configuration\nsigns:\n  - name: switch-ate-it\n    meaning: fatal\n    says: the switch says so\n    anchors: [\"port err-disabled\"]\n    pattern: 'port err-disabled'\nrules:\n  - name: seen\n    all: [[switch-ate-it]]\n    confidence: high\n    because: the switch said so\n";

    fn load(files: &[(&str, &str)]) -> Result<Catalogue, String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(dir.path().join(name), text).unwrap();
        }
        super::load(Utf8Path::from_path(dir.path()).unwrap())
            .map_err(|error| error.to_string().replace(dir.path().to_str().unwrap(), "DIR"))
    }

    #[test]
    fn site_examples_are_checked_on_load() {
        let with = |example: &str| GOOD.replace("rules:", &format!("    examples: ['{example}']\nrules:"));
        load(&[("a.yaml", &with("gi0/7: port err-disabled"))]).unwrap();
        let error = load(&[("a.yaml", &with("gi0/7: port is down"))]).unwrap_err();
        assert!(error.contains("a.yaml") && error.contains("gives the wrong result for this example"), "{error}");
    }

    #[test]
    fn a_site_adds_modes_to_the_shipped_ones() {
        let catalogue = load(&[("a.yaml", GOOD), ("notes.txt", "x")]).unwrap();
        assert!(catalogue.get("SITE-1").is_some() && catalogue.get("FM-7").is_some());
    }

    #[test]
    fn site_names_take_precedence_over_shipped_names() {
        let shipped = verdict::shipped::modes().unwrap();
        let signs: Vec<&str> = shipped.iter().flat_map(|mode| &mode.signs).map(|sign| sign.name.as_str()).collect();
        let (head, rest) = GOOD.split_once("  - name: switch-ate-it").unwrap();
        let (sign, rules) = rest.split_once("rules:").unwrap();
        let own: String = signs.iter().map(|name| format!("  - name: {name}{sign}")).collect();
        let rules = rules.replace("switch-ate-it", signs[0]);
        let catalogue = load(&[("a.yaml", &format!("{head}{own}rules:{rules}"))]).unwrap();
        assert_eq!(catalogue.signs_of("port err-disabled").count(), signs.len());
        assert_eq!(catalogue.modes()[0].signs[0].name, format!("harness:{}", signs[0]));

        let ids = || shipped.iter().filter(|mode| mode.kind == Kind::LookAlike).map(|mode| mode.id.as_str());
        let spellings: [fn(&str) -> String; 2] = [str::to_owned, str::to_lowercase];
        for spelt in spellings {
            let file =
                |id: &str| (format!("{id}.yaml"), GOOD.replace("SITE-1", &spelt(id)).replace("switch-ate-it", id));
            let files: Vec<(String, String)> = ids().map(file).collect();
            let files: Vec<(&str, &str)> = files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
            let catalogue = load(&files).unwrap();
            assert!(ids().all(|id| catalogue.get(id).unwrap().name == "the lab's switch"));
            assert_eq!(catalogue.modes().len(), shipped.len());
        }
    }

    #[test]
    fn errors_have_file_line_and_column() {
        let cases = [
            (GOOD.replace("id: SITE-1", "id: FM-2"), "DIR/a.yaml:1:5: FM-2 is a built-in mode"),
            (GOOD.replace("id: SITE-1", "id: fm-2"), "DIR/a.yaml:1:5: fm-2 is a built-in mode"),
            (GOOD.replace("id: SITE-1", "id: 'a b'"), "DIR/a.yaml:1:5: invalid id \"a b\""),
            (GOOD.replace("class: configuration", "class: weather"), "DIR/a.yaml:4:8: "),
            (
                GOOD.replace("pattern: 'port", "pattern: '(port"),
                "DIR/a.yaml:11:14: sign \"switch-ate-it\" of SITE-1: pattern is not",
            ),
            (GOOD.replace("[\"port err-disabled\"]", "[abc]"), "DIR/a.yaml:7:11: sign"),
            (
                GOOD.replace("[[switch-ate-it]]", "[[nobody]]"),
                "DIR/a.yaml:13:11: rule \"seen\" of SITE-1: unknown sign",
            ),
            (format!("{GOOD}explains: [FM-99]\n"), "DIR/a.yaml:17:11: mode SITE-1: explains refers to FM-99"),
        ];
        for (text, want) in cases {
            let got = load(&[("a.yaml", &text)]).unwrap_err();
            assert!(got.starts_with(want), "want {want}\ngot {got}");
        }
        let twice = load(&[("a.yaml", GOOD), ("b.yaml", &GOOD.replace("switch-ate-it", "other"))]).unwrap_err();
        assert!(twice.starts_with("DIR/b.yaml:1:5: SITE-1 is already defined in DIR/a.yaml"), "{twice}");
        let twice = load(&[("a.yaml", GOOD), ("b.yaml", &GOOD.replace("SITE-1", "SITE-2"))]).unwrap_err();
        assert!(twice.starts_with("DIR/b.yaml:7:11: sign \"switch-ate-it\" is defined by both SITE-1"), "{twice}");
        assert!(load(&[]).unwrap_err().starts_with("failed to read the catalogue DIR"));
    }
}
