//! Validates a `k3s` step: which options each of its actions takes.

use std::collections::{BTreeMap, BTreeSet};

use super::action::K3sAction::{
    self, Configure, Join, Leave, Rejoin, Restart, Restore, Snapshot, Start, Stop, Upgrade,
};
use super::action::{ExpectedOutput, K3sStep};
use super::read::{check_save_as, expected};
use super::syntax::StepText;
use crate::scenario::K3sConfig;

impl K3sStep {
    pub(super) fn read(action: K3sAction, text: &StepText) -> Result<Self, String> {
        check_options(action, text)?;
        text.save_as.as_deref().map_or(Ok(()), check_save_as)?;
        let (config, removed_flags) = flags(text);
        Ok(Self {
            action,
            token: token(action, text)?,
            refusal: refusal(action, text)?,
            config,
            removed_flags,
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
    let options = [
        ("config", text.config.is_some(), &[Configure, Upgrade][..], action == Configure),
        ("to", text.to.is_some(), &[Upgrade], action == Upgrade),
        // A server can also be restored to its own data.
        ("from", text.from.is_some(), &[Restore], false),
    ];
    for (option, is_set, actions, is_required) in options {
        if is_set && !actions.contains(&action) {
            return Err(format!("`{option}` cannot be used with `k3s: {name}`"));
        }
        if is_required && !is_set {
            return Err(format!("`{option}` is required for `k3s: {name}`"));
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

/// The flags that the step sets, and those that it removes.
fn flags(text: &StepText) -> (K3sConfig, BTreeSet<String>) {
    let mut config = K3sConfig::new();
    let mut removed = BTreeSet::new();
    for (flag, value) in text.config.iter().flatten() {
        if let Some(value) = value.as_ref().filter(|value| !value.all().is_empty()) {
            config.insert(flag.clone(), value.clone().read_for(flag));
        } else {
            removed.insert(flag.clone());
        }
    }
    (config, removed)
}

/// The name of the variable that holds the token.
fn token(action: K3sAction, text: &StepText) -> Result<Option<String>, String> {
    match text.token.as_deref().map(|token| token.strip_prefix('$')) {
        Some(_) if !matches!(action, Join | Restart) => {
            Err(format!("`token` cannot be used with `k3s: {}`, only with `join` and `restart`", action.as_str()))
        }
        // A literal token would end up in every record of the run.
        Some(None) => Err("`token` cannot be a literal value, expected a saved variable such as $TOKEN".to_owned()),
        Some(Some(name)) => Ok(Some(name.trim_matches(['{', '}']).to_owned())),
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
