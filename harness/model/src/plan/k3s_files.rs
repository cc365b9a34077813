//! The files through which a node's k3s gets its arguments: a drop-in for its configuration, and the environment file of
//! its unit for the command line.

use std::collections::BTreeMap;

use k3s::flags::is_list;
use k3s::subnets::RANGE_FLAGS;

use super::{DATASTORE_PLACEHOLDER, NodePlan, TOKEN_PLACEHOLDER};

/// Flags whose values a plan does not show, each with its placeholder in the plan and the environment variable from which k3s reads
/// the value instead. A process list does not show variables.
const HIDDEN: [(&str, &str, &str); 2] = [
    ("--token", TOKEN_PLACEHOLDER, "K3S_TOKEN"),
    ("--datastore-endpoint", DATASTORE_PLACEHOLDER, "K3S_DATASTORE_ENDPOINT"),
];

/// The flags and values in arguments. A value that begins with `-` is never a separate argument.
pub(super) fn pairs(args: &[String]) -> impl Iterator<Item = (&str, &str)> {
    args.iter().enumerate().filter_map(|(at, arg)| {
        let flag = arg.strip_prefix("--")?;
        let next = args.get(at + 1).filter(|next| !next.starts_with('-'));
        Some(flag.split_once('=').unwrap_or((flag, next.map_or("true", String::as_str))))
    })
}

impl NodePlan {
    /// All flags that the plan knows its k3s to get, with their values, in the order in which k3s reads them.
    pub fn k3s_flags(&self) -> impl Iterator<Item = (&str, &str)> {
        self.k3s_args_in_files.iter().flat_map(|group| pairs(&group.args)).chain(pairs(&self.k3s_args))
    }

    /// The last value of one of these flags.
    #[must_use]
    pub fn k3s_value(&self, flag: &str) -> Option<&str> {
        self.k3s_flags().filter(|(name, _)| *name == flag).last().map(|(_, value)| value)
    }

    /// The arguments after `k3s server` or `k3s agent`.
    #[must_use]
    pub fn command_line(&self) -> &[String] {
        self.k3s_args.get(self.k3s_args_in_drop_in..).unwrap_or_default()
    }

    fn in_drop_in(&self) -> &[String] {
        self.k3s_args.get(..self.k3s_args_in_drop_in).unwrap_or_default()
    }

    /// The same node with other arguments on the command line.
    #[must_use]
    pub fn with_command_line(&self, args: &[String]) -> Self {
        Self { k3s_args: [self.in_drop_in(), args].concat(), ..self.clone() }
    }

    /// The content of [`k3s::paths::DROP_IN`]; `None` if the node needs none.
    #[must_use]
    pub fn drop_in(&self) -> Option<String> {
        let mut keys: BTreeMap<&str, Vec<String>> =
            self.k3s_keys_emptied.iter().map(|key| (key.as_str(), Vec::new())).collect();
        pairs(self.in_drop_in()).for_each(|(flag, value)| keys.entry(flag).or_default().push(yaml_string(value)));
        let line = |(key, values): (&&str, &Vec<String>)| {
            let replaces = RANGE_FLAGS.contains(key) || self.k3s_keys_emptied.iter().any(|emptied| emptied == key);
            match values.last().filter(|_| !is_list(key)) {
                Some(value) => format!("{key}: {value}\n"),
                None => format!("{key}{}: [{}]\n", if replaces { "" } else { "+" }, values.join(", ")),
            }
        };
        (!keys.is_empty()).then(|| format!("# Written by harness.\n{}", keys.iter().map(line).collect::<String>()))
    }

    /// The content of the unit's environment file, which systemd and a shell read alike. `hidden` returns the value that a
    /// placeholder stands for.
    ///
    /// # Errors
    /// Returns a placeholder that has no value.
    pub fn environment_file<'a>(&self, hidden: impl Fn(&str) -> Option<&'a str>) -> Result<String, &'static str> {
        let (mut words, mut variables) = (Vec::new(), String::new());
        let mut rest = self.command_line().iter().map(String::as_str).peekable();
        while let Some(arg) = rest.next() {
            match HIDDEN.iter().find(|(flag, placeholder, _)| *flag == arg && rest.peek() == Some(placeholder)) {
                Some((_, placeholder, name)) => {
                    variables += &variable(name, hidden(placeholder).ok_or(*placeholder)?);
                    rest.next();
                }
                None => words.push(word(arg)),
            }
        }
        variables.extend(self.timing_variables.iter().map(|(name, value)| variable(name, value)));
        Ok(variable("K3S_ARGS", &words.join(" ")) + &variables)
    }
}

/// A string in YAML's double quotes. It is all ASCII, because YAML 1.1 has line breaks beyond that.
fn yaml_string(text: &str) -> String {
    let escaped = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        ' '..='~' => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    };
    format!("\"{}\"", text.chars().map(escaped).collect::<String>())
}

/// One word of `$K3S_ARGS`. Unlike a shell, systemd also treats a backslash as special between single quotes.
fn word(arg: &str) -> String {
    if arg.chars().all(|c| c.is_ascii_alphanumeric() || "._+/=:,@%-".contains(c)) {
        return arg.to_owned();
    }
    let escaped = |c: char| if matches!(c, '\'' | '\\') { format!("'\\{c}'") } else { c.to_string() };
    format!("'{}'", arg.chars().map(escaped).collect::<String>())
}

/// One line of an environment file (systemd.exec(5), `EnvironmentFile=`).
fn variable(name: &str, value: &str) -> String {
    let escaped = |c: char| if matches!(c, '"' | '\\' | '`' | '$') { format!("\\{c}") } else { c.to_string() };
    format!("{name}=\"{}\"\n", value.chars().map(escaped).collect::<String>())
}
