//! Leader election as in client-go, on lease objects in etcd, for the five components that make k3s exit when they
//! lose their lease.
//!
//! Source: client-go `tools/leaderelection`. These details determine when a CPU-starved server exits: each renewal gets
//! the full deadline again, each request gets half of it, and a candidate that has never led waits forever.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::cli::Settings;
use crate::etcd::client::{EtcdClient, EtcdError, Expect, KeyValue};
use crate::exit::Exit;
use crate::http_client::NetError;
use crate::timing::ElectionTiming;
use crate::{host, logfmt};

/// Where the leases of all components are in etcd.
const FOLDER: &str = "/registry/leases/kube-system/";

/// A control plane component that is active only while it is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Component {
    ControllerManager,
    Scheduler,
    CloudControllerManager,
    /// k3s's own controllers.
    K3s,
    /// k3s's controllers of etcd's members.
    K3sEtcd,
}

impl Component {
    /// Its name, also that of its lease.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::CloudControllerManager => "cloud-controller-manager",
            Self::K3s => "k3s",
            Self::K3sEtcd => "k3s-etcd",
        }
    }
}

/// A group of elections that a server takes part in. Their reads wait for each other, so their times should be alike.
pub(crate) struct Elections<'a> {
    settings: &'a Settings,
    leases: Arc<Leases>,
}

impl<'a> Elections<'a> {
    pub(crate) fn new(settings: &'a Settings, etcd: &Arc<EtcdClient>) -> Self {
        Self { settings, leases: Arc::new(Leases { etcd: Arc::clone(etcd), last: Mutex::new(None) }) }
    }

    /// Runs `work` while this server leads `component`, and returns when it has lost. SQLite has only one server, so k3s
    /// holds no elections there.
    async fn lead(
        &self,
        component: Component,
        identity: &str,
        times: ElectionTiming,
        work: impl Future<Output = ()>,
    ) -> Exit {
        if self.settings.layout.sqlite().exists() {
            work.await;
            return std::future::pending().await;
        }
        Elector::new(Arc::clone(&self.leases), component, identity.to_owned(), times).lead(work).await;
        Exit::ElectionLost(component)
    }

    /// Runs Kubernetes's components until one of them loses its election. `controllers` is the work of
    /// kube-controller-manager while it leads.
    pub(crate) async fn run_kubernetes(&self, identity: &str, controllers: impl Future<Output = ()>) -> Exit {
        let (timing, idle) = (&self.settings.timing, std::future::pending);
        tokio::select! {
            lost = self.lead(Component::ControllerManager, identity, timing.controller, controllers) => lost,
            lost = self.lead(Component::Scheduler, identity, timing.scheduler, idle()) => lost,
            lost = self.lead(Component::CloudControllerManager, identity, timing.cloud, idle()),
                if self.settings.cloud_controller => lost,
        }
    }

    /// Holds k3s's own leases until one of them is lost. Their holder is the host's name, so a server that restarts has
    /// them back at once.
    pub(crate) async fn run_k3s(&self) -> Exit {
        let (settings, idle) = (self.settings, std::future::pending);
        let Some(times) = ElectionTiming::of_k3s(|name| std::env::var(name).ok()) else {
            return Exit::Fatal("Failed to start leader election for k3s".to_owned());
        };
        // In tests, several servers share one host.
        let identity = host::hostname().filter(|_| !settings.keep_host).unwrap_or_else(|| settings.node_name.clone());
        tokio::select! {
            lost = self.lead(Component::K3s, &identity, times, idle()) => lost,
            lost = self.lead(Component::K3sEtcd, &identity, times, idle()), if settings.datastore.is_none() => lost,
        }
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

/// A request that can fail, as client-go logs it: its place in the source, the message, and the method.
type Request = (&'static str, &'static str, &'static str);
const RENEW: Request =
    ("leaderelection.go:445", "Failed to update lease optimistically, falling back to slow path", "Put");
const READ: Request = ("leaderelection.go:452", "Error retrieving lease lock", "Get");
const WRITE: Request = ("leaderelection.go:488", "Failed to update lease", "Put");

/// The time in the only format that an API server accepts in a lease.
fn now_text() -> String {
    format!("{:.6}", jiff::Timestamp::now())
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

    /// The field that names the lease in log lines.
    fn lock(&self) -> String {
        format!("lock=\"kube-system/{}\"", self.component.name())
    }

    fn is_k3s(&self) -> bool {
        matches!(self.component, Component::K3s | Component::K3sEtcd)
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
        let lock = self.lock();
        logfmt::klog('I', "leaderelection.go:258", &format!("\"Attempting to acquire leader lease...\" {lock}"));
        while !self.try_lease(None).await {
            tokio::time::sleep(self.times.retry_period).await;
        }
        logfmt::klog('I', "leaderelection.go:272", &format!("\"Successfully acquired lease\" {lock}"));
    }

    /// Returns when a renewal has failed for the whole deadline.
    async fn keep_renewing(&mut self) {
        while self.renew().await {
            tokio::time::sleep(self.times.retry_period).await;
        }
        let message = format!("\"Failed to renew lease\" {} err=\"context deadline exceeded\"", self.lock());
        logfmt::klog('I', "leaderelection.go:299", &message);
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
        self.exchange(deadline).await.unwrap_or_else(|(request, error)| {
            self.log_failure(request, &error);
            false
        })
    }

    async fn exchange(&mut self, deadline: Option<Instant>) -> Result<bool, (Request, EtcdError)> {
        let etcd = Arc::clone(&self.leases.etcd);
        let key = format!("{FOLDER}{}", self.component.name());
        let longest = self.times.renew_deadline / 2;
        let limit = || deadline.map_or(longest, |at| at.saturating_duration_since(Instant::now()).min(longest));
        // A leader rewrites its lease without reading it first, and reads it only if that fails.
        if let Some(held) = self.held.take() {
            let lease = self.lease(&now_text(), &held.acquired, held.transitions);
            match etcd.put_if(&key, &lease, Expect::Revision(held.revision), limit()).await {
                Ok(Some(revision)) => {
                    self.held = Some(HeldLease { revision, ..held });
                    return Ok(true);
                }
                Ok(None) => {}
                Err(error) => self.log_failure(RENEW, &error),
            }
        }
        let found = self.leases.get(&key, limit()).await.map_err(|error| (READ, error))?;
        let now = now_text();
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
        let lease = self.lease(&now, &acquired, transitions);
        let written = etcd.put_if(&key, &lease, expect, limit()).await.map_err(|error| (WRITE, error))?;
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

    /// Logs a failed request as client-go does. etcd's refusals pass through the API server unchanged; a connection error
    /// names the API server's URL.
    fn log_failure(&self, (place, message, method): Request, error: &EtcdError) {
        let timeout =
            if self.is_k3s() { "15m0s".to_owned() } else { format!("{}s", self.times.renew_deadline.as_secs() / 2) };
        let error = match error {
            EtcdError::Net(error) => format!(
                "{method} \"https://127.0.0.1:6444/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{}?timeout={timeout}\": {error}",
                self.component.name(),
            ),
            EtcdError::Refused(_) | EtcdError::Answer(_) => error.to_string(),
        };
        logfmt::klog('E', place, &format!("\"{message}\" err={} {}", logfmt::quote(&error), self.lock()));
    }
}
