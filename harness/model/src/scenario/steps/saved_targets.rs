//! Steps whose target is a value saved by an earlier step: the nodes of `on: $LEADER`, the object of
//! `wait: node/$LEADER`.
//!
//! [`Step::variable`] returns the variable's name, and [`Step::fill_in`] substitutes its value when the step runs.

use super::action::{Action, K3sAction, OnNodes};
use super::read::{is_object_name, variable};
use super::{Members, Step};

/// Returns the variable name in `$NAME`.
pub(super) fn saved(text: &str) -> Result<&str, String> {
    let name = text.strip_prefix('$').unwrap_or(text);
    variable(name).map(|()| name)
}

/// Rejects a variable for nodes that must be known before the run.
pub(super) fn check(action: &Action, on: &OnNodes) -> Result<(), String> {
    let (Action::K3s(k3s), OnNodes::Saved(name)) = (action, on) else { return Ok(()) };
    let needed = match k3s.action {
        action if action.changes_members() => "the cluster's members at each step",
        K3sAction::Configure => "the nodes' roles, which determine their flags,",
        _ => return Ok(()),
    };
    let action = k3s.action.as_str();
    Err(format!("`on: ${name}` cannot be used with `k3s: {action}`: {needed} must be known before the run"))
}

impl Step {
    /// The variable that selects the step's target nodes or object.
    #[must_use]
    pub fn variable(&self) -> Option<&str> {
        match &self.on {
            OnNodes::Saved(name) => Some(name),
            _ => self.action.object()?.name.as_deref()?.strip_prefix('$'),
        }
    }

    /// Whether the step names this node, as a target or as an API object.
    #[must_use]
    pub fn names_node(&self, name: &str) -> bool {
        let object = self.action.object().filter(|object| object.is_node());
        matches!(&self.on, OnNodes::Named(names) if names.iter().any(|one| one == name))
            || object.is_some_and(|object| object.name.as_deref() == Some(name))
    }

    /// Whether the step uses a variable, including in its script. A script that sets the variable itself does not need
    /// the saved value.
    #[must_use]
    pub fn uses(&self, name: &str) -> bool {
        let script = self.action.program().map_or("", |(script, _)| script);
        let is_name = |text: &str| {
            let rest = text.strip_prefix('{').unwrap_or(text).strip_prefix(name);
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_'))
        };
        let is_set = [format!("{name}="), format!("for {name} in"), format!("read {name}"), format!("read -r {name}")];
        let needs_saved = !is_set.iter().any(|pattern| script.contains(pattern.as_str()));
        self.variables().any(|used| used == name) || (needs_saved && script.split('$').skip(1).any(is_name))
    }

    /// All variables that earlier steps must save for this one. Scripts are not inspected.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        let beside = self.text.from.iter().flat_map(|from| &from.0).chain(&self.text.token);
        beside.filter_map(|text| text.strip_prefix('$')).chain(self.variable())
    }

    /// Substitutes the saved value for [`Step::variable`], and validates the step like one whose nodes are known before
    /// the run.
    ///
    /// # Errors
    /// Returns why the value is invalid, or why the step cannot work with it.
    pub fn fill_in(&mut self, value: &str, members: &Members) -> Result<(), String> {
        if let Some(object) = self.action.object_mut() {
            let name = value.trim();
            if !is_object_name(name) {
                return Err("expected a valid object name".to_owned());
            }
            object.name = Some(name.to_owned());
            return Ok(());
        }
        let names: Vec<String> = value.split_whitespace().map(str::to_owned).collect();
        let node_names: Vec<&str> = members.names().collect();
        if names.is_empty() || names.iter().any(|name| !node_names.contains(&name.as_str())) {
            return Err(format!("expected one or more of these names: {}", node_names.join(", ")));
        }
        self.on = OnNodes::Named(names);
        members.check(self).map_err(|refusal| refusal.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::super::LabMachine;
    use super::*;
    use crate::scenario::{Datastore, Parts, Role};

    #[test]
    fn a_saved_value_is_validated_like_a_literal() {
        let machine = |name: &str, role, is_in| LabMachine {
            name: name.to_owned(),
            role,
            is_in,
            parts: Parts::of(role, |_| false),
        };
        let machines = [
            machine("server-1", Role::Server, true),
            machine("agent-1", Role::Agent, true),
            machine("agent-2", Role::Agent, false),
            machine("web", Role::Helper, false),
        ];
        let members = Members::new(machines, &Datastore::Etcd);
        let filled = |step: &str, value: &str| {
            let mut step: Step = serde_json::from_str(step).unwrap();
            assert_eq!(step.variable(), Some("A"));
            let checked = step.fill_in(value, &members);
            checked.map(|()| (members.targets(&step).join(" "), step.action.object().map(ToString::to_string)))
        };
        let on = |names: &str| Ok((names.to_owned(), None));
        let (run, restart) = (r#"{"run": "true", "on": "$A"}"#, r#"{"k3s": "restart", "on": "$A"}"#);
        assert_eq!(filled(run, "agent-2\n"), on("agent-2"));
        assert_eq!(filled(restart, "agent-1\nserver-1"), on("server-1 agent-1"));
        for (step, value, why) in [
            (run, "", "expected one or more of these names: server-1, agent-1, agent-2, web"),
            (run, "server-1 all", "expected one or more of these names: "),
            (restart, "agent-2", "`agent-2` is not in the cluster at this step; expected a cluster member"),
            (restart, "web", "`web` is a helper and does not run k3s; expected a server or an agent"),
        ] {
            let error = filled(step, value).unwrap_err();
            assert!(error.starts_with(why), "{error}");
        }
        let wait = r#"{"wait": "node/$A", "for": "Ready"}"#;
        assert_eq!(filled(wait, "agent-1\n").unwrap().1.as_deref(), Some("node/agent-1"));
        assert_eq!(filled(r#"{"delete": "pod/$A"}"#, "web-0").unwrap().1.as_deref(), Some("pod/web-0"));
        assert_eq!(filled(wait, "a b"), Err("expected a valid object name".to_owned()));
        assert_eq!(filled(wait, "$A"), Err("expected a valid object name".to_owned()));
    }
}
