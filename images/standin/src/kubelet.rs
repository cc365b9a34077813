//! The node's kubelet: registers a node object, makes it Ready once the host has what a container
//! runtime needs, and renews its heartbeat.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::address_families::joined;
use crate::cli::Settings;
use crate::etcd::client::EtcdClient;
use crate::host::{self, NodeFacts};
use crate::http_client::{Client, NetError};
use crate::logfmt;
use crate::object_fields;
use crate::objects::error::ApiError;
use crate::objects::prepare::new_uid;
use crate::objects::validate::valid_name;
use crate::objects::{kinds, store};
use crate::version::version;

/// Pause between two checks of a node that is not Ready.
const RETRY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const UPDATE_ATTEMPTS: u32 = 5;

/// Why the node object could not be updated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubeletError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("{url}: {source}")]
    Net { url: String, source: NetError },
    #[error("{url}: {status}")]
    Status { url: String, status: String },
}

/// How a node reaches its object: a server through its own etcd, an agent through a server.
pub(crate) enum NodeApi {
    Local(Arc<EtcdClient>),
    Remote(Arc<Client>),
}

impl NodeApi {
    async fn get(&self, name: &str) -> Result<Option<Value>, KubeletError> {
        let found = match self {
            Self::Local(etcd) => store::get(etcd, &kinds::core("nodes")?, None, name).await.map_err(KubeletError::from),
            Self::Remote(server) => request(server, Method::GET, name, None).await,
        };
        match found {
            Ok(node) => Ok(Some(node)),
            Err(KubeletError::Api(error)) if error.code == 404 => Ok(None),
            Err(e) => Err(e),
        }
    }

    async fn put(&self, node: Value, create: bool) -> Result<(), KubeletError> {
        let (kind, name) = (kinds::core("nodes")?, object_fields::name(&node).to_owned());
        match self {
            Self::Local(_) if create && !valid_name(&name) => {
                let why = format!("Node \"{name}\" is invalid: metadata.name");
                return Err(ApiError::new(422, "Invalid", why).into());
            }
            Self::Local(etcd) if create => {
                store::create(etcd, &kind, node).await?;
            }
            Self::Local(etcd) => {
                let at = store::revision(&node).unwrap_or_default();
                let written = store::replace(etcd, &kind, node, at).await?;
                written.ok_or_else(|| ApiError::modified(&kind, &name))?;
            }
            Self::Remote(server) => {
                request(server, if create { Method::POST } else { Method::PUT }, &name, Some(node)).await?;
            }
        }
        Ok(())
    }
}

/// Reads or writes the object of the node `name` through a server's API.
async fn request(server: &Client, method: Method, name: &str, body: Option<Value>) -> Result<Value, KubeletError> {
    let path = match method {
        Method::GET => format!("/api/v1/nodes/{name}"),
        Method::POST => "/api/v1/nodes".to_owned(),
        _ => format!("/api/v1/nodes/{name}/status"),
    };
    let url = format!("https://{}{path}", server.endpoint);
    let body = body.map(|b| b.to_string().into_bytes()).unwrap_or_default();
    let answer = server
        .request(method, &path, body, CALL_TIMEOUT)
        .await
        .map_err(|source| KubeletError::Net { url: url.clone(), source })?;
    match answer.status.as_u16() {
        200..=299 => serde_json::from_slice(&answer.body)
            .map_err(|e| KubeletError::Status { url, status: format!("{}: {e}", answer.status) }),
        404 => Err(ApiError::not_found(&kinds::core("nodes")?, name).into()),
        409 => Err(ApiError::modified(&kinds::core("nodes")?, name).into()),
        _ => Err(KubeletError::Status { url, status: answer.status.to_string() }),
    }
}

/// The `K3S_*` variables as k3s publishes them: it hides only the secrets that it knows (k3s `pkg/nodeconfig`).
pub(crate) fn published_variables() -> String {
    const SECRETS: [&str; 5] = ["TOKEN", "AGENT_TOKEN", "DATASTORE_ENDPOINT", "CLUSTER_SECRET", "VPN_AUTH"];
    let published = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let is_secret = SECRETS.contains(&name.strip_prefix("K3S_")?);
        Some((name, json!(if is_secret { "********".into() } else { value.to_string_lossy() })))
    });
    Value::Object(published.collect()).to_string()
}

pub(crate) struct Kubelet {
    settings: Arc<Settings>,
    facts: NodeFacts,
    control_plane: bool,
    etcd_name: Option<String>,
    api: NodeApi,
    corrected: Arc<Notify>,
}

impl Kubelet {
    /// The kubelet of a node with these parts: a control plane, and an etcd member of this name.
    pub(crate) fn new(settings: Arc<Settings>, control_plane: bool, etcd_name: Option<String>, api: NodeApi) -> Self {
        Self { settings, facts: host::node_facts(), control_plane, etcd_name, api, corrected: Arc::default() }
    }

    /// Is notified when the kubelet has replaced a condition `Ready` that someone else had changed.
    pub(crate) fn corrected(&self) -> Arc<Notify> {
        Arc::clone(&self.corrected)
    }

    /// Why the node is not Ready, or `None` if it is.
    fn not_ready_reason(&self, node: &Value) -> Option<String> {
        let network = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:";
        if !host::overlay_supported() {
            return Some("container runtime is down: overlayfs is not supported by this kernel".to_owned());
        }
        let interface = self.settings.flannel_iface.clone().or_else(host::default_interface);
        match interface {
            None => return Some(format!("{network}no default route: set --flannel-iface")),
            Some(name) if !host::interface_exists(&name) => {
                return Some(format!("{network}unable to find interface {name}"));
            }
            Some(_) => {}
        }
        if node["spec"]["podCIDR"].as_str().is_none() {
            return Some(format!("{network}cni plugin not initialized: no pod CIDR yet"));
        }
        None
    }

    fn fill_in_node(&self, node: &mut Value) {
        let s = &self.settings;
        let (ip, ips) = (s.node_ip.to_string(), joined(&s.node_ips, ","));
        node["apiVersion"] = json!("v1");
        node["kind"] = json!("Node");
        node["metadata"]["name"] = json!(s.node_name);
        let mut labels = vec![
            ("beta.kubernetes.io/arch", crate::version::ARCH),
            ("beta.kubernetes.io/instance-type", "k3s"),
            ("beta.kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", crate::version::ARCH),
            ("kubernetes.io/hostname", s.node_name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("node.kubernetes.io/instance-type", "k3s"),
        ];
        if self.control_plane {
            labels.push(("node-role.kubernetes.io/control-plane", "true"));
        }
        if self.etcd_name.is_some() {
            labels.push(("node-role.kubernetes.io/etcd", "true"));
        }
        labels.extend(s.node_labels.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        for (key, value) in labels {
            node["metadata"]["labels"][key] = json!(value);
        }
        let args = json!(s.args).to_string();
        let variables = published_variables();
        let mut annotations = vec![
            ("k3s.io/node-env", variables.as_str()),
            ("k3s.io/hostname", self.facts.hostname.as_str()),
            ("k3s.io/internal-ip", ips.as_str()),
            ("k3s.io/node-args", args.as_str()),
        ];
        let flannel_annotation = |address: &IpAddr| match address {
            IpAddr::V4(_) => ("flannel.alpha.coreos.com/public-ip", address.to_string()),
            IpAddr::V6(_) => ("flannel.alpha.coreos.com/public-ipv6", address.to_string()),
        };
        let flannel_annotations: Vec<_> = s.node_ips.iter().map(flannel_annotation).collect();
        annotations.extend(flannel_annotations.iter().map(|(key, value)| (*key, value.as_str())));
        if let Some(name) = &self.etcd_name {
            annotations.push(("etcd.k3s.cattle.io/node-name", name));
            annotations.push(("etcd.k3s.cattle.io/node-address", &ip));
        }
        for (key, value) in annotations {
            node["metadata"]["annotations"][key] = json!(value);
        }
        node["spec"]["providerID"] = json!(format!("k3s://{}", s.node_name));
        let capacity = json!({
            "cpu": self.facts.cpus.to_string(), "memory": format!("{}Ki", self.facts.memory_kib), "pods": "110",
        });
        let status = &mut node["status"];
        let internal = s.node_ips.iter().map(|ip| json!({"type": "InternalIP", "address": ip}));
        status["addresses"] =
            internal.chain([json!({"type": "Hostname", "address": s.node_name})]).collect::<Vec<_>>().into();
        status["allocatable"] = capacity.clone();
        status["capacity"] = capacity;
        status["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": 10250}});
        status["nodeInfo"] = json!({
            "architecture": crate::version::ARCH, "operatingSystem": "linux",
            "bootID": self.facts.boot_id, "machineID": self.facts.machine_id, "systemUUID": self.facts.machine_id,
            "kernelVersion": self.facts.kernel, "osImage": self.facts.os_image,
            "containerRuntimeVersion": "none://stand-in",
            "kubeletVersion": version(), "kubeProxyVersion": "",
        });
    }

    /// Brings the node object up to date. Returns whether the node is Ready.
    async fn update_status(&self) -> Result<bool, KubeletError> {
        let name = &self.settings.node_name;
        for attempt in 1.. {
            let found = self.api.get(name).await?;
            let create = found.is_none();
            let now = object_fields::now_text();
            let mut node = found.unwrap_or_else(|| {
                // Only a new node gets the taints: afterwards, the administrator manages them.
                let taints = Some(&self.settings.node_taints).filter(|taints| !taints.is_empty());
                let spec = taints.map_or_else(|| json!({}), |taints| json!({"taints": taints}));
                json!({"metadata": {"creationTimestamp": now, "uid": new_uid()}, "spec": spec, "status": {}})
            });
            self.fill_in_node(&mut node);
            let reason = self.not_ready_reason(&node);
            for (kind, word) in [("MemoryPressure", "Memory"), ("DiskPressure", "Disk"), ("PIDPressure", "PID")] {
                let (reason, message) = match word {
                    "Memory" => ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
                    "Disk" => ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
                    _ => ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
                };
                object_fields::set_condition(&mut node, kind, "False", reason, message, &now);
            }
            let mut is_correction = false;
            match &reason {
                None => {
                    let message = "kubelet is posting ready status";
                    let old = object_fields::condition(&node, "Ready");
                    is_correction = old.is_some_and(|old| old["status"] == "True" && old["message"] != message);
                    object_fields::set_condition(&mut node, "Ready", "True", "KubeletReady", message, &now);
                }
                Some(why) => object_fields::set_condition(&mut node, "Ready", "False", "KubeletNotReady", why, &now),
            }
            match self.api.put(node, create).await {
                Ok(()) => {
                    if is_correction {
                        self.corrected.notify_waiters();
                    }
                    if create {
                        logfmt::klog(
                            'I',
                            "kubelet_node_status.go:74",
                            &format!("\"Successfully registered node\" node=\"{name}\""),
                        );
                    }
                    return Ok(reason.is_none());
                }
                // The node controller, for example, has changed it meanwhile: read it again.
                Err(KubeletError::Api(error)) if error.code == 409 && attempt < UPDATE_ATTEMPTS => {}
                Err(e) => return Err(e),
            }
        }
        Ok(false)
    }

    /// Registers the node, then renews its heartbeat forever. `registered` is notified of the first success.
    pub(crate) async fn run(self, registered: tokio::sync::oneshot::Sender<()>) {
        let mut registered = Some(registered);
        let mut was_ready = false;
        loop {
            let pause = match self.update_status().await {
                Ok(ready) => {
                    if let Some(sender) = registered.take() {
                        let _ = sender.send(());
                    }
                    if ready && !was_ready {
                        logfmt::info(format!("Flannel found PodCIDR assigned for node {}", self.settings.node_name));
                        logfmt::klog(
                            'I',
                            "kubelet_node_status.go:500",
                            "\"Fast updating node status as it just became ready\"",
                        );
                    }
                    was_ready = ready;
                    if ready { self.settings.timing.node_status } else { RETRY }
                }
                Err(error) => {
                    let name = &self.settings.node_name;
                    logfmt::klog(
                        'E',
                        "kubelet_node_status.go:470",
                        &format!(
                            "\"Error updating node status, will retry\" err=\"error getting node \\\"{name}\\\": {error}\""
                        ),
                    );
                    if was_ready { self.settings.timing.node_status } else { RETRY }
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}
