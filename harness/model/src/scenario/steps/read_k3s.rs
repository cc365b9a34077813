//! Validates a `k3s` step: which options each of its actions takes.

use std::collections::BTreeMap;

use super::action::K3sAction::{
    self, Configure, Join, Leave, Rejoin, Restart, Restore, Snapshot, Start, Stop, Upgrade,
};
use super::action::{ExpectedOutput, K3sStep};
use super::read::{check_save_as, expected};
use super::syntax::StepText;

impl K3sStep {
    pub(super) fn read(action: K3sAction, text: &StepText) -> Result<Self, String> {
        check_options(action, text)?;
        text.save_as.as_deref().map_or(Ok(()), check_save_as)?;
        let config = text.config.iter().flatten();
        Ok(Self {
            action,
            token: token(action, text)?,
            refusal: refusal(action, text)?,
            config: config.map(|(flag, value)| (flag.clone(), value.clone().read_for(flag))).collect(),
            to: text.to.clone(),
            fetched: BTreeMap::new(),
            from: snapshot(text)?,
            save_as: text.save_as.clone(),
            at_once: text.at_once,
            keep_containers: text.keep_containers,
        })
    }
}

fn check_options(action: K3sAction, text: &StepText) -> Result<(), String> {
    let name = action.as_str();
    let needs = [
        ("config", Configure, text.config.is_some()),
        ("to", Upgrade, text.to.is_some()),
        ("from", Restore, text.from.is_some()),
    ];
    for (option, of, is_set) in needs {
        // `from` is optional: a server can be restored to its own data.
        if is_set != (action == of) && (is_set || of != Restore) {
            let problem = if is_set { "cannot be used with" } else { "is required for" };
            return Err(format!("`{option}` {problem} `k3s: {name}`"));
        }
    }
    if text.save_as.is_some() && action != Snapshot {
        return Err(format!("`save_as` cannot be used with `k3s: {name}`, only with `snapshot`"));
    }
    if matches!(action, Join | Leave) && text.on.is_none() {
        return Err(format!("`k3s: {name}` requires `on`"));
    }
    if text.keep_containers && action != Stop {
        return Err(format!("`keep_containers` cannot be used with `k3s: {name}`, only with `stop`"));
    }
    if text.at_once && matches!(action, Leave | Rejoin | Restore | Snapshot) {
        return Err(format!("`at_once` cannot be used with `k3s: {name}`"));
    }
    if text.at_once && text.expect.is_some() {
        return Err(
            "`at_once` cannot be used with `expect`; to expect a failure, use the scenario's `expect`".to_owned()
        );
    }
    Ok(())
}

/// The name of the variable that holds the token.
fn token(action: K3sAction, text: &StepText) -> Result<Option<String>, String> {
    match text.token.as_deref().map(|token| token.strip_prefix('$')) {
        Some(_) if !matches!(action, Join | Restart) => {
            Err(format!("`token` cannot be used with `k3s: {}`, only with `join` and `restart`", action.as_str()))
        }
        // A literal token would end up in every record of the run.
        Some(None) => Err("`token` cannot be a literal value, expected a saved variable such as $TOKEN".to_owned()),
        Some(Some(name)) => Ok(Some(name.to_owned())),
        None => Ok(None),
    }
}

/// What k3s must log, if the step expects it not to start.
fn refusal(action: K3sAction, text: &StepText) -> Result<Option<String>, String> {
    match expected(text)? {
        ExpectedOutput { output: Some(_), .. } => Err("in a `k3s` step, `expect` only supports `failure`".to_owned()),
        ExpectedOutput { failure: Some(_), .. } if !matches!(action, Configure | Join | Restart | Start) => {
            Err(format!(
                "`expect` cannot be used with `k3s: {}`, only with `configure`, `join`, `restart` and `start`",
                action.as_str()
            ))
        }
        ExpectedOutput { failure, .. } => Ok(failure),
    }
}

fn snapshot(text: &StepText) -> Result<Option<String>, String> {
    match text.from.as_ref().map(|from| from.0.as_slice()) {
        Some([snapshot]) => Ok(Some(snapshot.clone())),
        Some(several) => Err(format!("`from` requires one snapshot, found {}", several.len())),
        None => Ok(None),
    }
}
