//! The files through which a node's k3s gets its arguments: a drop-in for its configuration, and the environment file of
//! its unit for the command line.

use std::collections::{BTreeMap, BTreeSet};

use k3s::flags::{is_list, is_switch};
use k3s::subnets::RANGE_FLAGS;

use super::k3s_args::OWN_ORIGINS;
use super::{DATASTORE_PLACEHOLDER, NodePlan, TOKEN_PLACEHOLDER};

/// Flags with secrets, each with the environment variable from which k3s reads the value instead. A process list does not
/// show variables, and k3s hides these when it publishes `K3S_ARGS` with its other variables in `k3s.io/node-env`.
const SECRETS: [(&str, &str); 8] = [
    ("agent-token", "K3S_AGENT_TOKEN"),
    ("cluster-secret", "K3S_CLUSTER_SECRET"),
    ("datastore-endpoint", "K3S_DATASTORE_ENDPOINT"),
    ("etcd-s3-access-key", "AWS_ACCESS_KEY_ID"),
    ("etcd-s3-secret-key", "AWS_SECRET_ACCESS_KEY"),
    ("etcd-s3-session-token", "AWS_SESSION_TOKEN"),
    ("token", "K3S_TOKEN"),
    ("vpn-auth", "K3S_VPN_AUTH"),
];

/// The flags whose values a plan does not show, each with its placeholder.
const PLACEHOLDERS: [(&str, &str); 2] = [("token", TOKEN_PLACEHOLDER), ("datastore-endpoint", DATASTORE_PLACEHOLDER)];

fn placeholder(flag: &str, value: &str) -> Option<&'static str> {
    PLACEHOLDERS.into_iter().find(|known| *known == (flag, value)).map(|(_, placeholder)| placeholder)
}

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

    /// The same node without these flags, wherever k3s would read them. Of a list such as `kubelet-arg`, the values that
    /// the harness has chosen remain.
    #[must_use]
    pub fn without_flags(&self, flags: &BTreeSet<String>) -> Self {
        let in_drop_in = self.args_without(self.in_drop_in(), flags);
        let command_line = self.args_without(self.command_line(), flags);
        let mut node = self.clone();
        node.k3s_args_in_drop_in = in_drop_in.len();
        node.k3s_args = [in_drop_in, command_line].concat();

        // The scenario's files stay as they are, and the drop-in overrides them.
        for group in &mut node.k3s_args_in_files {
            let removed = pairs(&group.args).filter(|(flag, _)| flags.contains(*flag));
            node.k3s_keys_emptied.extend(removed.map(|(flag, _)| flag.to_owned()));
            group.args = self.args_without(&group.args, flags);
        }
        node
    }

    fn args_without(&self, args: &[String], flags: &BTreeSet<String>) -> Vec<String> {
        let own_groups = self.k3s_args_by_origin.iter().filter(|group| OWN_ORIGINS.contains(&group.origin.as_str()));
        let own: Vec<(&str, &str)> = own_groups.flat_map(|group| pairs(&group.args)).collect();
        let is_removed = |pair: (&str, &str)| flags.contains(pair.0) && !(is_list(pair.0) && own.contains(&pair));

        let with_values = args.chunk_by(|_, next| !next.starts_with('-'));
        with_values.filter(|flag| !pairs(flag).any(is_removed)).flatten().cloned().collect()
    }

    /// The variable in which k3s gets a value of the command line. The launcher of an own image keeps `K3S_ARGS` from k3s,
    /// and its flags have to win over those of the image's unit.
    fn variable_for(&self, flag: &str, value: &str) -> Option<&'static str> {
        let (_, name) = SECRETS.into_iter().find(|(secret, _)| *secret == flag)?;
        (self.own_image.is_none() || placeholder(flag, value).is_some()).then_some(name)
    }

    /// The content of [`k3s::paths::DROP_IN`]; `None` if the node needs none.
    #[must_use]
    pub fn drop_in(&self) -> Option<String> {
        let mut keys: BTreeMap<&str, Vec<String>> =
            self.k3s_keys_emptied.iter().map(|key| (key.as_str(), Vec::new())).collect();
        pairs(self.in_drop_in()).for_each(|(flag, value)| keys.entry(flag).or_default().push(yaml_string(value)));
        // A configuration file would win over the variable.
        let is_moved = |(flag, value): &(&str, &str)| {
            self.variable_for(flag, value).is_some() && placeholder(flag, value).is_none()
        };
        let moved: Vec<&str> = pairs(self.command_line()).filter(is_moved).map(|(flag, _)| flag).collect();
        keys.extend(moved.iter().map(|flag| (*flag, Vec::new())));
        let line = |(key, values): (&&str, &Vec<String>)| {
            let replaces = RANGE_FLAGS.contains(key)
                || moved.contains(key)
                || self.k3s_keys_emptied.iter().any(|emptied| emptied == key);
            match values.last().filter(|_| !is_list(key) && (is_switch(key).is_some() || values.len() == 1)) {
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
            let given =
                arg.strip_prefix("--").and_then(|flag| flag.split_once('=').or_else(|| Some((flag, *rest.peek()?))));
            let Some((name, (flag, value))) = given.and_then(|(flag, value)| self.variable_for(flag, value)).zip(given)
            else {
                words.push(word(arg));
                continue;
            };
            let value =
                placeholder(flag, value).map_or(Ok(value), |placeholder| hidden(placeholder).ok_or(placeholder))?;
            variables += &variable(name, value);
            rest.next_if(|_| !arg.contains('='));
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

#[cfg(test)]
mod tests {
    use crate::plan::node_plan::FlagGroup;
    use crate::plan::testing::plan_of;

    #[test]
    fn a_removed_flag_leaves_the_command_line_the_drop_in_and_the_files() {
        let args = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let group = |origin: &str, line| FlagGroup { origin: origin.to_owned(), args: args(line) };
        let mut node = plan_of("smoke").nodes.remove(0);
        node.k3s_args = args("--node-label a=b --debug --cluster-init --kubelet-arg slow=1 --kubelet-arg=mine=2 --v 2");
        node.k3s_args_in_drop_in = 3;
        node.k3s_args_by_origin = vec![group("`timing`", "--kubelet-arg slow=1"), group("the lab", "--cluster-init")];
        node.k3s_args_in_files = vec![group("config.yaml", "--node-taint x --selinux")];

        let node = node.without_flags(&args("node-label cluster-init kubelet-arg node-taint").into_iter().collect());
        assert_eq!(node.command_line(), args("--kubelet-arg slow=1 --v 2"));
        assert_eq!(node.drop_in().unwrap(), "# Written by harness.\ndebug: \"true\"\nnode-taint: []\n");
        assert_eq!(node.k3s_value("node-taint"), None);
    }

    #[test]
    fn secrets_of_the_command_line_become_variables_that_no_file_overrides() {
        let args = "--token ${TOKEN} --vpn-auth=name=a,joinKey=b --v 2 --etcd-s3-secret-key c --debug".split(' ');
        let node = plan_of("smoke").nodes[0].with_command_line(&args.map(str::to_owned).collect::<Vec<_>>());
        let file = node.environment_file(|_| Some("t")).unwrap();
        let expected = "K3S_ARGS=\"--v 2 --debug\"\nK3S_TOKEN=\"t\"\nK3S_VPN_AUTH=\"name=a,joinKey=b\"\nAWS_SECRET_ACCESS_KEY=\"c\"\n";
        assert!(file.starts_with(expected), "{file}");
        assert_eq!(node.drop_in().unwrap(), "# Written by harness.\netcd-s3-secret-key: []\nvpn-auth: []\n");
    }
}
