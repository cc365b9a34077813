//! What steps leave to those that follow after the plan has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::{Arc, Mutex};

use guest::Guest;
use lab::Lab;
use lab::evidence::Disturbance;
use model::scenario::steps::NodeChange;

use super::output::LastOutput;
use super::{HostContext, NewDisks, Steps, faults, lock, tokens};
use crate::cluster::access::Access;
use crate::context::Context;
use crate::context::changes::Changes;

/// What steps run on: see the fields of [`Steps`].
#[derive(Clone, Copy)]
pub(crate) struct Machines<'a> {
    pub(crate) lab: &'a Lab,
    pub(crate) new_disks: &'a dyn NewDisks,
    pub(crate) guests: &'a BTreeMap<String, Guest>,
    pub(crate) host_context: &'a HostContext,
}

/// Where steps get the cluster's credentials and the names of its nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ClusterIdentity {
    /// They stay as they were when the cluster formed.
    #[default]
    AsPlanned,
    /// Any step may replace the cluster, so each looks them up.
    LookedUp,
}

/// The fields of [`Steps`] that outlast a step.
#[derive(Default)]
pub(crate) struct StepsSoFar {
    pub(crate) access: Option<Arc<Access>>,
    pub(crate) identity: ClusterIdentity,
    pub(crate) changes: Changes,
    written_changes: Vec<u8>,
    outages: BTreeMap<String, Disturbance>,
    artifacts: BTreeSet<String>,
    fault_periods: Vec<faults::FaultPeriod>,
    power_receipts: Vec<faults::OpenReceipt>,
}

impl StepsSoFar {
    /// The state of a lab in which earlier steps have made `changes`.
    pub(crate) fn restored(cx: &Context, changes: Changes) -> Self {
        tokens::learn_all(cx, &changes);
        changes.restore_members(cx);
        changes.down.iter().for_each(|(node, how)| cx.change_node(node, NodeChange::Down(*how)));
        if changes.has_begun_etcd {
            cx.with_members(|members| members.begin_etcd());
        }
        Self { written_changes: serde_json::to_vec(&changes).unwrap_or_default(), changes, ..Self::default() }
    }

    pub(crate) fn resume<'a>(self, cx: &'a Context, machines: Machines<'a>) -> Steps<'a> {
        let Machines { lab, new_disks, guests, host_context } = machines;
        Steps {
            cx,
            lab,
            new_disks,
            guests,
            access: self.access,
            identity: self.identity,
            host_context,
            changes: self.changes.into(),
            written_changes: self.written_changes.into(),
            outages: self.outages.into(),
            network_faults: Mutex::default(),
            artifacts: self.artifacts.into(),
            fault_periods: self.fault_periods.into(),
            power_receipts: self.power_receipts.into(),
            disturbed_at: Mutex::default(),
            last_output: Mutex::new(LastOutput::new(b"")),
        }
    }
}

impl Steps<'_> {
    pub(crate) fn so_far(self) -> StepsSoFar {
        StepsSoFar {
            access: self.access,
            identity: self.identity,
            changes: take(&mut lock(&self.changes)),
            written_changes: take(&mut lock(&self.written_changes)),
            outages: take(&mut lock(&self.outages)),
            artifacts: take(&mut lock(&self.artifacts)),
            fault_periods: take(&mut lock(&self.fault_periods)),
            power_receipts: take(&mut lock(&self.power_receipts)),
        }
    }
}
