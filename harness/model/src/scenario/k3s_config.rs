//! Makes an ordinary `config.yaml` usable as `k3s_config`: reads the file that `from` names, and takes out the settings
//! that describe the user's site.

use std::collections::BTreeMap;

use camino::Utf8Path;
use k3s::flags::SHORT;
use support::text::yaml::{self, Segment, YamlError};

use super::check::Document;
use super::k3s::{FlagValue, K3sConfig, is_same_as_planned, is_site_flag, site_argument};
use super::{Role, Scenario};

/// The key of `k3s_config` that names a file.
const FROM: &str = "from";

/// What loading has found out about a `k3s_config`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigOrigin {
    /// The file that `from` names, as written there.
    from: String,
    /// Its name in messages, and its text.
    file: String,
    text: String,
    /// For each flag, its key as written, and whether that is in the file.
    keys: BTreeMap<String, (String, bool)>,
    /// The settings that were taken out.
    pub(crate) replaced: Vec<String>,
    /// The URL of `server`, if that was among them.
    pub(super) server: Option<String>,
    /// Whether `disable` was taken out because the scenario has its own.
    pub(crate) is_disable_ignored: bool,
}

impl ConfigOrigin {
    /// The file from which a flag comes, if it does.
    #[must_use]
    pub fn file_of(&self, flag: &str) -> Option<&str> {
        self.keys.get(flag).is_some_and(|(_, is_in_file)| *is_in_file).then_some(&self.from)
    }

    /// Where a flag is written. `place` is that of the scenario or node that has the `k3s_config`.
    pub(super) fn locate<'a>(
        &'a self,
        flag: &str,
        place: &[Segment],
        doc: Document<'a>,
    ) -> (Document<'a>, Vec<Segment>) {
        match self.keys.get(flag) {
            Some((key, true)) => (Document { text: &self.text, file: &self.file }, vec![key.as_str().into()]),
            other => (doc, [place, &["k3s_config".into(), other.map_or(flag, |(key, _)| key).into()]].concat()),
        }
    }

    /// Reads the file that `from` names, if there is one.
    fn read(
        &mut self,
        from: Option<FlagValue>,
        folder: Option<&Utf8Path>,
        at: &[Segment],
        doc: Document<'_>,
    ) -> Result<K3sConfig, YamlError> {
        let refused = |why: String| doc.at(at, why).expected("a config.yaml inside the scenario's folder");
        let (from, folder) = match (from, folder) {
            (None, _) => return Ok(K3sConfig::new()),
            (Some(FlagValue::One(from)), Some(folder)) => (from, folder),
            (Some(FlagValue::Many(_)), _) => return Err(refused("`from` takes exactly one file".to_owned())),
            (_, None) => return Err(refused("a built-in scenario cannot refer to files".to_owned())),
        };
        let bytes = support::files::read_beneath(folder, Utf8Path::new(&from));
        let bytes = bytes.map_err(|error| refused(format!("failed to read {from}: {error}")))?;
        let text = support::text::encoding::decode(bytes);
        self.text = text.map_err(|error| refused(format!("failed to read {from}: {error}")))?;
        (self.file, self.from) = (folder.join(&from).into_string(), from);
        // k3s reads only the first document.
        let documents = yaml::parse_all::<Option<K3sConfig>>(&self.text, &self.file)?.unwrap_or_default();
        Ok(documents.into_iter().next().and_then(|first| first.value).unwrap_or_default())
    }

    /// Merges a file's flags with those beside `from`, as k3s merges files: a later key wins, unless it ends in `+`.
    fn merge(&mut self, of_file: K3sConfig, inline: K3sConfig) -> K3sConfig {
        let mut merged = K3sConfig::new();
        let all = of_file.into_iter().map(|flag| (flag, true)).chain(inline.into_iter().map(|flag| (flag, false)));
        for ((key, mut value), is_in_file) in all {
            let name = key.trim_end_matches('+');
            let flag = SHORT.iter().find(|(short, _)| *short == name).map_or(name, |(_, long)| *long).to_owned();
            if let Some(earlier) = merged.get(&flag).filter(|_| key.ends_with('+')) {
                value = FlagValue::Many([earlier.all(), value.all()].concat());
            }
            self.keys.insert(flag.clone(), (key, is_in_file));
            merged.insert(flag, value);
        }
        merged
    }

    /// Takes out empty values, and those that give way to the lab's.
    fn take_out(&mut self, config: &mut K3sConfig, has_own_disable: bool) {
        self.is_disable_ignored = has_own_disable && config.remove("disable").is_some();
        self.server = config.get("server").and_then(|url| url.all().last().cloned());
        config.retain(|flag, value| {
            let is_kept = |one: &String| !one.is_empty() && site_argument(flag, one).is_none();
            let arguments = value.all().iter().filter_map(|one| site_argument(flag, one));
            self.replaced.extend(arguments.map(|argument| format!("{flag}: {argument}")));
            if !value.all().iter().all(is_kept) {
                *value = FlagValue::Many(value.all().iter().filter(|one| is_kept(one)).cloned().collect());
            }
            let is_site = is_site_flag(flag) && !is_same_as_planned(flag, value.all());
            self.replaced.extend((is_site && !value.all().is_empty()).then(|| flag.clone()));
            // An empty `disable` is the user's list, too.
            !is_site && (!value.all().is_empty() || flag == "disable")
        });
    }
}

/// Resolves every `k3s_config` of a scenario. `folder` is the scenario's; a shipped scenario has none.
pub(super) fn resolve(scenario: &mut Scenario, folder: Option<&Utf8Path>, doc: Document<'_>) -> Result<(), YamlError> {
    let fields: BTreeMap<String, serde::de::IgnoredAny> = yaml::parse(doc.text, doc.file)?;
    scenario.has_own_disable = fields.contains_key("disable");
    let of_all = (&mut scenario.k3s_config, &mut scenario.k3s_origin, Vec::new());
    // A helper's `k3s_config` is refused later.
    let of_nodes = scenario.nodes.iter_mut().enumerate().filter(|(_, node)| node.role != Role::Helper);
    let of_nodes =
        of_nodes.map(|(index, node)| (&mut node.k3s_config, &mut node.k3s_origin, vec!["nodes".into(), index.into()]));
    for (config, origin, place) in std::iter::once(of_all).chain(of_nodes) {
        let at = [place, vec!["k3s_config".into(), FROM.into()]].concat();
        let of_file = origin.read(config.remove(FROM), folder, &at, doc)?;
        *config = origin.merge(of_file, std::mem::take(config));
        origin.take_out(config, scenario.has_own_disable);
    }
    Ok(())
}
