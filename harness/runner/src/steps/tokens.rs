//! The tokens that nodes join with: the cluster's own, or one that a step has saved.

use guest::answers::token::JoinToken;
use model::plan::{NodePlan, TOKEN_PLACEHOLDER};
use record::exit::Blame;
use record::failure::Failure;

use super::{Changes, CurrentStep};
use crate::cluster::access::learn_token;
use crate::context::Context;

/// Registers a node's output for redaction, if it can be a token.
fn learn_printed(cx: &Context, text: &str) {
    if let Ok(token) = JoinToken::parse_any(text.trim()) {
        learn_token(cx, &token);
    }
}

/// Registers a line of `save_as` output for redaction, if a later step uses the value as a token. Called before the
/// line is recorded.
pub(super) fn learn_line(step: &CurrentStep<'_>, save_as: Option<&str>, line: &[u8]) {
    let cx = step.steps.cx;
    if save_as.is_some_and(|name| cx.plan.is_used_as_token(name)) {
        learn_printed(cx, &String::from_utf8_lossy(line));
    }
}

/// Registers for redaction all tokens that earlier steps have saved or given to nodes.
pub(super) fn learn_all(cx: &Context, changes: &Changes) {
    changes.tokens.values().for_each(|token| learn_token(cx, token));
    let saved = changes.saved.iter().filter(|(name, _)| cx.plan.is_used_as_token(name));
    saved.for_each(|(_, value)| learn_printed(cx, value));
}

/// The token that an earlier step has saved. It is redacted from now on.
pub(super) fn saved(step: &CurrentStep<'_>, variable: &str) -> Result<JoinToken, Failure> {
    let token = JoinToken::parse_any(&step.saved_as(variable)?)
        .map_err(|refused| Failure::from_error(Blame::Product, format!("${variable} cannot be used"), &refused))?;
    learn_token(step.steps.cx, &token);
    Ok(token)
}

/// Makes a node's k3s use this token for all future starts.
pub(super) fn assign(step: &CurrentStep<'_>, node: &NodePlan, token: &JoinToken) {
    step.change_k3s_args(node, with_token(step.k3s_args(node)));
    set_token_override(step, node, Some(token.clone()));
}

/// Adds the token placeholder to k3s's arguments, unless it is already there.
pub(super) fn with_token(mut args: Vec<String>) -> Vec<String> {
    if !args.iter().any(|arg| arg == TOKEN_PLACEHOLDER) {
        args.extend(["--token", TOKEN_PLACEHOLDER].map(str::to_owned));
    }
    args
}

/// Gives a node the token that a server is started with.
pub(super) fn share(step: &CurrentStep<'_>, server: &NodePlan, node: &NodePlan) {
    set_token_override(step, node, token_override(step, server));
}

/// The token that a node is started with; `None` for a node without one.
pub(super) fn for_node(step: &CurrentStep<'_>, node: &NodePlan) -> Result<Option<JoinToken>, Failure> {
    if !node.k3s_args.iter().any(|arg| arg == TOKEN_PLACEHOLDER) {
        return Ok(None);
    }
    for_joining(step, node).map(Some)
}

/// The token for joining through a server: the server's own, or the cluster's.
pub(super) fn for_joining(step: &CurrentStep<'_>, server: &NodePlan) -> Result<JoinToken, Failure> {
    token_override(step, server).map_or_else(|| step.steps.access().map(|access| access.token.clone()), Ok)
}

fn token_override(step: &CurrentStep<'_>, node: &NodePlan) -> Option<JoinToken> {
    step.steps.with_changes(|changes| changes.tokens.get(&node.name).cloned())
}

fn set_token_override(step: &CurrentStep<'_>, node: &NodePlan, token: Option<JoinToken>) {
    step.steps.with_changes(|changes| match token {
        Some(token) => drop(changes.tokens.insert(node.name.clone(), token)),
        None => drop(changes.tokens.remove(&node.name)),
    });
}
