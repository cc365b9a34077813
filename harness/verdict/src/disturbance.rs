//! Deliberate disturbances of a cluster, such as powering off a node. While one is active, failures that it can cause
//! raise no alarm. Neither do lines from that period that are read later. The verdict of a run that passes leaves out what
//! its steps have provoked. That of another run leaves out what its context rules out.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::catalogue::Mode;
use crate::classify::{Classifier, Fatal};
use crate::context::ProvokedMode;
use crate::evidence::Evidence;
use crate::moment::Moment;
use crate::rules::{self, RuleMatch};

/// Which deliberate disturbances can cause a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DeliberateCause {
    /// A disturbance of the failed node or of the whole cluster.
    #[default]
    SameNode,
    /// A disturbance of any node: powering off a server can cost the others their etcd leader.
    AnyNode,
    /// No disturbance can cause it.
    Never,
}

impl DeliberateCause {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Active and past disturbances by node. Cluster-wide ones have the key `None`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disturbances(BTreeMap<Option<String>, Disturbed>);

#[derive(Debug, Clone, Copy, Default)]
struct Disturbed {
    active: usize,
    /// When the last one ended.
    ended: Option<Moment>,
}

impl Disturbances {
    /// The disturbances that can cause a failure on a node.
    fn of(&self, cause: DeliberateCause, node: Option<&str>) -> impl Iterator<Item = &Disturbed> {
        let can_cause = move |disturbed: Option<&str>| match cause {
            DeliberateCause::SameNode => disturbed.is_none() || disturbed == node,
            DeliberateCause::AnyNode => true,
            DeliberateCause::Never => false,
        };
        self.0.iter().filter(move |(disturbed, _)| can_cause(disturbed.as_deref())).map(|(_, disturbed)| disturbed)
    }
}

/// What a step was disturbing when a node logged a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Provocation {
    /// Another node, on which this one depends.
    OtherNode,
    /// This node, or the whole cluster.
    SameNode,
}

/// Tells the signs that steps have provoked from the others.
#[derive(Debug, Clone, Default)]
pub(crate) struct Provoked {
    /// The disturbance by a step under which the current line was logged.
    by: Option<Provocation>,
    unprovoked_signs: BTreeSet<usize>,
}

impl Provoked {
    /// Whether the current line is a step's effect if it is a sign of this mode.
    pub(crate) fn covers(&self, mode: &Mode) -> bool {
        match mode.deliberate_cause {
            DeliberateCause::SameNode => self.by == Some(Provocation::SameNode),
            DeliberateCause::AnyNode => self.by.is_some(),
            DeliberateCause::Never => false,
        }
    }

    pub(crate) fn note(&mut self, sign: usize, mode: &Mode) {
        if !self.covers(mode) {
            self.unprovoked_signs.insert(sign);
        }
    }

    pub(crate) fn covers_all_of(&self, sign: usize) -> bool {
        !self.unprovoked_signs.contains(&sign)
    }
}

impl Classifier {
    /// As [`Classifier::observe`], for a line that a step may have provoked.
    pub fn observe_provoked(&mut self, evidence: &Evidence, by: Option<Provocation>) -> Option<Fatal> {
        self.provoked.by = by;
        let fatal = self.observe(evidence);
        self.provoked.by = None;
        fatal
    }

    /// The modes that have matched on a node only when steps provoked them, each with the time of its last line.
    #[must_use]
    pub fn provoked_modes(&self) -> Vec<(ProvokedMode, Option<Timestamp>)> {
        let mut matches: BTreeMap<(usize, usize), Vec<&RuleMatch>> = BTreeMap::new();
        for firing in &self.firings {
            matches.entry((self.compiled.rules[firing.rule].mode, firing.node)).or_default().push(firing);
        }
        matches.retain(|_, firings| firings.iter().all(|firing| firing.is_provoked));

        let describe = |((mode, node), firings): ((usize, usize), Vec<&RuleMatch>)| {
            let mode = self.compiled.modes[mode].id.clone();
            let node = self.tally.node_name(node)?.to_owned();
            let last = firings.iter().map(|firing| firing.last).reduce(rules::latest)?;
            Some((ProvokedMode { mode, node }, last.at))
        };
        matches.into_iter().filter_map(describe).collect()
    }

    /// Starts a deliberate disturbance of a node or, with `None`, of the whole cluster. Any number can be active at
    /// once.
    pub fn begin_disturbance(&mut self, node: Option<&str>) {
        self.disturbances.0.entry(node.map(str::to_owned)).or_default().active += 1;
        // The disturbance may clear a pending failure without any sign of recovery. If it does not, the failure
        // reappears.
        for index in 0..self.firings.len() {
            if self.disturbances_of(index).any(|disturbed| disturbed.active > 0) {
                self.firings[index].pending_since = None;
            }
        }
    }

    /// Ends a disturbance that was begun for the same node, at `now` on the clock of the evidence.
    pub fn end_disturbance(&mut self, node: Option<&str>, now: Timestamp) {
        let end = Moment { seq: self.seq, at: Some(now), since: None, since_boot: false, address: 0 };
        if let Some(disturbed) = self.disturbances.0.get_mut(&node.map(str::to_owned)) {
            disturbed.active = disturbed.active.saturating_sub(1);
            disturbed.ended = Some(end);
        }
    }

    fn disturbances_of(&self, firing: usize) -> impl Iterator<Item = &Disturbed> {
        let (rule, node) = (self.firings[firing].rule, self.firings[firing].node);
        let cause = self.compiled.modes[self.compiled.rules[rule].mode].deliberate_cause;
        self.disturbances.of(cause, self.tally.node_name(node))
    }

    /// Whether a matching rule still matches without the lines that a deliberate disturbance may have caused.
    pub(crate) fn matches_undisturbed(&mut self, firing: usize) -> bool {
        if self.disturbances_of(firing).any(|disturbed| disturbed.active > 0) {
            return false;
        }
        let ended = self.disturbances_of(firing).filter_map(|disturbed| disturbed.ended).reduce(rules::latest);
        let Some(ended) = ended else { return true };
        let RuleMatch { rule, node, cause, .. } = self.firings[firing];
        let Some(chain) = rules::find_match(&self.compiled.rules[rule], &self.tally, node, Some(ended)) else {
            return false;
        };
        if !cause.is_after(ended) {
            // An alarm has to show the lines of this failure, not those of the disturbance.
            self.firings[firing].cause = chain[0].2;
            self.firings[firing].evidence = self.lines_of(&chain);
        }
        true
    }
}
