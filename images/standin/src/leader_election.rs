//! Leader election as in client-go, on lease objects in etcd, for the three components that make k3s exit when they
//! lose their lease.
//!
//! Source: client-go `tools/leaderelection`. These details determine when a CPU-starved server exits: each renewal gets
//! the full deadline again, each request gets half of it, and a candidate that has never led waits forever.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::etcd::client::{EtcdClient, EtcdError, Expect, KeyValue};
use crate::http_client::NetError;
use crate::logfmt;
use crate::object_fields;
use crate::timing::{ElectionTiming, Timing};

/// Where the leases of all components are in etcd.
const FOLDER: &str = "/registry/leases/kube-system/";

/// A control plane component that is active only while it is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Component {
    ControllerManager,
    Scheduler,
    CloudControllerManager,
}

impl Component {
    /// Its name, also that of its lease.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::CloudControllerManager => "cloud-controller-manager",
        }
    }
}

/// Runs the components of a server until one of them loses its election, and returns that one. `controllers` is the
/// work of kube-controller-manager while it leads.
pub(crate) async fn run(
    etcd: &Arc<EtcdClient>,
    identity: &str,
    timing: &Timing,
    controllers: impl Future<Output = ()>,
    cloud: bool,
) -> Component {
    use Component::{CloudControllerManager, ControllerManager, Scheduler};
    let leases = Arc::new(Leases { etcd: Arc::clone(etcd), last: Mutex::new(None) });
    let elector = |component, times| Elector::new(Arc::clone(&leases), component, identity.to_owned(), times);
    let mut manager = elector(ControllerManager, timing.controller);
    let mut scheduler = elector(Scheduler, timing.scheduler);
    let mut cloud_manager = elector(CloudControllerManager, timing.cloud);
    tokio::select! {
        () = manager.lead(controllers) => ControllerManager,
        () = scheduler.lead(std::future::pending()) => Scheduler,
        () = cloud_manager.lead(std::future::pending()), if cloud => CloudControllerManager,
    }
}

/// The leases in etcd. A server's candidates poll theirs at the same moments, so they share one request.
struct Leases {
    etcd: Arc<EtcdClient>,
    /// The time of the last read, and the leases that it returned.
    last: Mutex<Option<(Instant, Vec<KeyValue>)>>,
}

impl Leases {
    /// Returns one lease, from a read by this call or by a concurrent one that finished after this call began.
    async fn get(&self, key: &str, limit: Duration) -> Result<Option<KeyValue>, EtcdError> {
        let asked = Instant::now();
        let mut last = timeout(limit, self.last.lock()).await.map_err(|_| NetError::Timeout)?;
        let (at, found) = match last.take() {
            Some((at, found)) if at > asked => (at, found),
            _ => {
                let (found, _) = self.etcd.list(FOLDER, limit.saturating_sub(asked.elapsed())).await?;
                (Instant::now(), found)
            }
        };
        let lease = found.iter().find(|kv| kv.key == key).cloned();
        *last = Some((at, found));
        Ok(lease)
    }
}

/// One candidate for one lease.
struct Elector {
    leases: Arc<Leases>,
    component: Component,
    identity: String,
    times: ElectionTiming,
    /// Revision of another candidate's lease, and when it was first seen. This host's clock decides when that lease has
    /// expired.
    seen: Option<(i64, Instant)>,
    /// The lease as this candidate last wrote it; `None` after any failure.
    held: Option<HeldLease>,
}

/// A lease that a candidate has written itself.
struct HeldLease {
    revision: i64,
    acquired: Value,
    transitions: i64,
}

impl Elector {
    fn new(leases: Arc<Leases>, component: Component, identity: String, times: ElectionTiming) -> Self {
        Self { leases, component, identity, times, seen: None, held: None }
    }

    fn lock_name(&self) -> String {
        format!("kube-system/{}", self.component.name())
    }

    /// Waits until this candidate has the lease, then runs `work` until the lease is lost.
    async fn lead(&mut self, work: impl Future<Output = ()>) {
        self.acquire().await;
        tokio::select! {
            () = self.keep_renewing() => {}
            () = async { work.await; std::future::pending().await } => {}
        }
    }

    async fn acquire(&mut self) {
        let lock = self.lock_name();
        logfmt::klog('I', "leaderelection.go:248", &format!("attempting to acquire leader lease {lock}..."));
        while !self.try_lease(None).await {
            tokio::time::sleep(self.times.retry_period).await;
        }
        logfmt::klog('I', "leaderelection.go:258", &format!("successfully acquired lease {lock}"));
    }

    /// Returns when a renewal has failed for the whole deadline.
    async fn keep_renewing(&mut self) {
        while self.renew().await {
            tokio::time::sleep(self.times.retry_period).await;
        }
        let message = format!("failed to renew lease {}: timed out waiting for the condition", self.lock_name());
        logfmt::klog('I', "leaderelection.go:283", &message);
    }

    /// Renews the lease once, retrying until the deadline.
    async fn renew(&mut self) -> bool {
        let deadline = Instant::now() + self.times.renew_deadline;
        loop {
            let next = Instant::now() + self.times.retry_period;
            if self.try_lease(Some(deadline)).await {
                return true;
            }
            tokio::time::sleep_until(next.min(deadline)).await;
            if Instant::now() >= deadline {
                return false;
            }
        }
    }

    /// One attempt to acquire or renew the lease. Errors are logged.
    async fn try_lease(&mut self, deadline: Option<Instant>) -> bool {
        match self.exchange(deadline).await {
            Ok(leading) => leading,
            Err((place, what, error)) => {
                logfmt::klog('E', place, &format!("{what}: {}", self.format_like_client_go(&error)));
                false
            }
        }
    }

    async fn exchange(&mut self, deadline: Option<Instant>) -> Result<bool, (&'static str, String, EtcdError)> {
        let (lock, etcd) = (self.lock_name(), Arc::clone(&self.leases.etcd));
        let key = format!("{FOLDER}{}", self.component.name());
        // A request gets half of the renew deadline, or the remaining time if that is less.
        let limit = || {
            let left = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            left.min(self.times.renew_deadline / 2)
        };
        let retrieving = |error| ("leaderelection.go:330", format!("error retrieving resource lock {lock}"), error);
        // As in newer releases, a leader rewrites its lease without reading it first. If that fails, its next attempt
        // starts with a read.
        if let Some(held) = self.held.take() {
            let lease = self.lease(&object_fields::now_text(), &held.acquired, held.transitions);
            let renewed = etcd.put_if(&key, &lease, Expect::Revision(held.revision), limit()).await;
            if let Some(revision) = renewed.map_err(retrieving)? {
                self.held = Some(HeldLease { revision, ..held });
                return Ok(true);
            }
        }
        let found = self.leases.get(&key, limit()).await.map_err(retrieving)?;
        let now = object_fields::now_text();
        let (expect, transitions, acquired) = match found {
            None => (Expect::Absent, 0, json!(now)),
            Some(kv) => {
                let old: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
                let spec = &old["spec"];
                let transitions = spec["leaseTransitions"].as_i64().unwrap_or_default();
                let expect = Expect::Revision(kv.mod_revision);
                if spec["holderIdentity"] == json!(self.identity) {
                    (expect, transitions, spec["acquireTime"].clone())
                } else {
                    let since = match self.seen {
                        Some((revision, since)) if revision == kv.mod_revision => since,
                        _ => Instant::now(),
                    };
                    self.seen = Some((kv.mod_revision, since));
                    if since.elapsed() < self.times.lease {
                        return Ok(false);
                    }
                    (expect, transitions + 1, json!(now))
                }
            }
        };
        let updating = |error| ("leaderelection.go:367", "Failed to update lock".to_owned(), error);
        let lease = self.lease(&now, &acquired, transitions);
        let written = etcd.put_if(&key, &lease, expect, limit()).await.map_err(updating)?;
        self.held = written.map(|revision| HeldLease { revision, acquired, transitions });
        Ok(written.is_some())
    }

    /// The lease as this candidate writes it now.
    fn lease(&self, now: &str, acquired: &Value, transitions: i64) -> Vec<u8> {
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"namespace": "kube-system", "name": self.component.name()},
            "spec": {
                "holderIdentity": self.identity, "leaseDurationSeconds": self.times.lease.as_secs(),
                "acquireTime": acquired, "renewTime": now, "leaseTransitions": transitions,
            },
        });
        lease.to_string().into_bytes()
    }

    /// The error as client-go logs it. etcd's refusals pass through the API server unchanged; a connection error names
    /// the API server's URL.
    fn format_like_client_go(&self, error: &EtcdError) -> String {
        match error {
            EtcdError::Net(error) => format!(
                "Get \"https://127.0.0.1:6444/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{}?timeout={}s\": {error}",
                self.component.name(),
                self.times.renew_deadline.as_secs() / 2
            ),
            EtcdError::Refused(_) | EtcdError::Answer(_) => error.to_string(),
        }
    }
}
