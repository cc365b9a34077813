//! Enables systemd units without running systemd, by creating the symlinks that `[Install]` specifies
//! (systemd.unit(5)).

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Error;
use crate::recipe::Recipe;

/// Maximum number of units followed through `Also=`.
const MAX_UNITS: usize = 64;

/// Where links of enabled and masked units go.
const SYSTEM_DIR: &str = "/etc/systemd/system";

/// The links that enable and mask the recipe's units: path in the guest to target.
///
/// `unit_file` finds a unit's path and text; a unit from the recipe takes precedence over one from a package. An
/// instance without its own file, such as `wg-quick@wg0.service`, uses that of its template, `wg-quick@.service`.
///
/// # Errors
/// Fails if a unit to enable does not exist, has no effective `[Install]` section, or is a template without a default
/// instance.
pub(crate) fn links(
    recipe: &Recipe,
    mut unit_file: impl FnMut(&str) -> Result<Option<(String, String)>, Error>,
) -> Result<BTreeMap<String, String>, Error> {
    let mut links: BTreeMap<String, String> = BTreeMap::new();
    let mut done = BTreeSet::new();
    let mut todo: Vec<(String, bool)> = recipe.units.enable.iter().map(|unit| (unit.clone(), true)).collect();
    while let Some((unit, asked_for)) = todo.pop() {
        if recipe.units.mask.contains(&unit) || !done.insert(unit.clone()) || done.len() > MAX_UNITS {
            continue;
        }
        let lacks =
            |what, hint| Error::RootfsLacks { recipe: recipe.name.clone(), what: format!("{what} {unit}"), hint };
        let name = UnitName::parse(&unit);
        let file = match (unit_file(&unit)?, name.instance) {
            (None, Some(instance)) if !instance.is_empty() => unit_file(&name.with_instance(""))?,
            (file, _) => file,
        };
        let Some((path, text)) = file else {
            if asked_for {
                return Err(lacks(
                    "unit",
                    "add the package that provides it to `packages`, or add the unit file with `files`",
                ));
            }
            continue;
        };
        let install = Install::parse(&text, &name);
        if asked_for && install.is_empty() {
            if recipe.units.unmasked.contains(&unit) {
                continue;
            }
            return Err(lacks("[Install] section in unit", "it cannot be enabled"));
        }
        let own_links = install.links(&name);
        if asked_for && own_links.is_empty() && install.also.is_empty() {
            return Err(lacks("default instance of", "enable a specific instance, such as `getty@tty1.service`"));
        }
        links.extend(own_links.into_iter().map(|link| (format!("{SYSTEM_DIR}/{link}"), path.clone())));
        todo.extend(install.also.into_iter().map(|unit| (unit, false)));
    }
    for unit in &recipe.units.mask {
        links.insert(format!("{SYSTEM_DIR}/{unit}"), "/dev/null".to_owned());
    }
    Ok(links)
}

/// A unit's name: `PREFIX@INSTANCE.TYPE`, or `PREFIX.TYPE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct UnitName<'a> {
    prefix: &'a str,
    /// Empty for a template.
    instance: Option<&'a str>,
    kind: &'a str,
}

impl<'a> UnitName<'a> {
    fn parse(name: &'a str) -> Self {
        let (stem, kind) = name.rsplit_once('.').unwrap_or((name, ""));
        match stem.split_once('@') {
            Some((prefix, instance)) => Self { prefix, instance: Some(instance), kind },
            None => Self { prefix: stem, instance: None, kind },
        }
    }

    fn is_template(&self) -> bool {
        self.instance == Some("")
    }

    fn with_instance(&self, instance: &str) -> String {
        format!("{}@{instance}.{}", self.prefix, self.kind)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Install {
    wanted_by: Vec<String>,
    required_by: Vec<String>,
    alias: Vec<String>,
    also: Vec<String>,
    default_instance: Option<String>,
}

impl Install {
    /// Parses the `[Install]` section of a unit file, replacing `%i` with the instance name.
    fn parse(text: &str, unit: &UnitName<'_>) -> Self {
        let mut install = Self::default();
        let mut inside = false;
        for line in text.lines().map(str::trim) {
            if line.starts_with('[') {
                inside = line == "[Install]";
            } else if inside && let Some((key, value)) = line.split_once('=') {
                let value = value.replace("%i", unit.instance.unwrap_or_default());
                let list = match key.trim() {
                    "WantedBy" => &mut install.wanted_by,
                    "RequiredBy" => &mut install.required_by,
                    "Alias" => &mut install.alias,
                    "Also" => &mut install.also,
                    "DefaultInstance" => {
                        install.default_instance = Some(value.trim().to_owned()).filter(|name| !name.is_empty());
                        continue;
                    }
                    _ => continue,
                };
                list.extend(value.split_whitespace().map(str::to_owned));
            }
        }
        install
    }

    /// The links that lead to the unit's file, below [`SYSTEM_DIR`].
    fn links(&self, unit: &UnitName<'_>) -> Vec<String> {
        // A template cannot be started itself, so its default instance is used, if it has one.
        let instance = unit.instance.filter(|instance| !instance.is_empty()).or(self.default_instance.as_deref());
        let started = match (unit.instance, instance) {
            (None, _) => Some(format!("{}.{}", unit.prefix, unit.kind)),
            (Some(_), instance) => instance.map(|instance| unit.with_instance(instance)),
        };
        let by = |kind: &'static str, targets: &[String]| {
            let links = started.iter().flat_map(|unit| targets.iter().map(move |by| format!("{by}.{kind}/{unit}")));
            links.collect::<Vec<_>>()
        };
        let alias = self.alias.iter().map(|alias| match (UnitName::parse(alias), unit.instance) {
            (name, Some(instance)) if name.is_template() => name.with_instance(instance),
            _ => alias.clone(),
        });
        [by("wants", &self.wanted_by), by("requires", &self.required_by), alias.collect()].concat()
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipe::Units;

    fn recipe(enable: &[&str], mask: &[&str]) -> Recipe {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Recipe {
            arch: machine::Arch::HOST,
            name: "r".to_owned(),
            suite: "bookworm".to_owned(),
            packages: BTreeSet::new(),
            exclude: BTreeSet::new(),
            files: BTreeMap::new(),
            units: Units { enable: set(enable), mask: set(mask), unmasked: BTreeSet::new() },
            binaries: BTreeMap::new(),
            disk_mib: 1024,
        }
    }

    #[expect(clippy::unnecessary_wraps, reason = "the signature of what links() calls")]
    fn networkd(unit: &str) -> Result<Option<(String, String)>, Error> {
        let text = match unit {
            "systemd-networkd.service" => {
                "[Unit]\nWantedBy=nonsense.target\n[Install]\nWantedBy=multi-user.target\n\
                 Also=systemd-networkd.socket systemd-networkd-wait-online.service missing.service\n\
                 Alias=dbus-org.freedesktop.network1.service\n"
            }
            "systemd-networkd.socket" => "[Install]\nWantedBy=sockets.target\n",
            "systemd-networkd-wait-online.service" => "[Install]\nWantedBy=network-online.target\n",
            "wg-quick@.service" => "[Install]\nWantedBy=multi-user.target\n",
            "getty@.service" => "[Install]\nWantedBy=getty.target\nAlias=autovt@.service\nDefaultInstance=tty1\n",
            "supplicant@.service" => "[Install]\nAlias=multi-user.target.wants/supplicant@%i.service\n",
            "static.service" => "[Service]\nExecStart=/bin/true\n",
            _ => return Ok(None),
        };
        Ok(Some((format!("/lib/systemd/system/{unit}"), text.to_owned())))
    }

    #[test]
    fn install_sections_become_links() {
        let recipe = recipe(&["systemd-networkd.service"], &["systemd-networkd-wait-online.service"]);
        let links = links(&recipe, networkd).unwrap();
        let shown: Vec<String> = links.iter().map(|(path, target)| format!("{path} -> {target}")).collect();
        assert_eq!(
            shown,
            [
                "/etc/systemd/system/dbus-org.freedesktop.network1.service -> /lib/systemd/system/systemd-networkd.service",
                "/etc/systemd/system/multi-user.target.wants/systemd-networkd.service -> /lib/systemd/system/systemd-networkd.service",
                "/etc/systemd/system/sockets.target.wants/systemd-networkd.socket -> /lib/systemd/system/systemd-networkd.socket",
                "/etc/systemd/system/systemd-networkd-wait-online.service -> /dev/null",
            ]
        );
    }

    #[test]
    fn an_instance_is_enabled_by_its_template() {
        let enabled = |unit: &str| {
            let links = links(&recipe(&[unit], &[]), networkd).unwrap();
            let shown = links.iter().map(|(path, target)| {
                let target = target.strip_prefix("/lib/systemd/system/").unwrap();
                format!("{} -> {target}", path.strip_prefix("/etc/systemd/system/").unwrap())
            });
            shown.collect::<Vec<_>>()
        };
        assert_eq!(
            enabled("wg-quick@wg0.100.service"),
            ["multi-user.target.wants/wg-quick@wg0.100.service -> wg-quick@.service"]
        );
        assert_eq!(
            enabled("getty@tty3.service"),
            ["autovt@tty3.service -> getty@.service", "getty.target.wants/getty@tty3.service -> getty@.service"]
        );
        assert_eq!(
            enabled("getty@.service"),
            ["autovt@.service -> getty@.service", "getty.target.wants/getty@tty1.service -> getty@.service"]
        );
        assert_eq!(
            enabled("supplicant@eth1.service"),
            ["multi-user.target.wants/supplicant@eth1.service -> supplicant@.service"]
        );
    }

    #[test]
    fn a_unit_that_cannot_be_enabled_is_an_error() {
        let missing = links(&recipe(&["nowhere.service"], &[]), networkd).unwrap_err().to_string();
        assert!(missing.contains("has no unit nowhere.service: add the package"), "{missing}");
        let fixed = links(&recipe(&["static.service"], &[]), networkd).unwrap_err().to_string();
        assert!(fixed.contains("cannot be enabled"), "{fixed}");
        let mut unmasked = recipe(&["static.service"], &[]);
        unmasked.units.unmasked = unmasked.units.enable.clone();
        assert_eq!(links(&unmasked, networkd).unwrap(), BTreeMap::new(), "it starts as soon as nothing masks it");
        let template = links(&recipe(&["wg-quick@.service"], &[]), networkd).unwrap_err().to_string();
        assert!(
            template.contains("has no default instance of wg-quick@.service: enable a specific instance"),
            "{template}"
        );
        let nowhere = links(&recipe(&["nowhere@a.service"], &[]), networkd).unwrap_err().to_string();
        assert!(nowhere.contains("has no unit nowhere@a.service: add the package"), "{nowhere}");
    }
}
