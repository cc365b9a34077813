//! kubelet and kube-proxy, with the settings that k3s gives them. Source: k3s `pkg/daemons/agent`.

use serde_json::{Value, json};

use super::{Forever, Upstream, UpstreamError, containerd, node_objects, pod_network, process};
use crate::address_families::{Cidr, joined};
use crate::cli::Settings;
use crate::http_client::{Client, Endpoint};
use crate::{credentials, host, layout, tls};

impl Upstream {
    /// Runs the kubelet, kube-proxy and the pod network. The node's certificates are in `agent/` by now.
    pub(super) async fn run_node(&self, settings: &Settings, api: &Endpoint, pods: &[Cidr]) -> Forever {
        let layout = &settings.layout;
        let authority = layout.agent("server-ca.crt");
        let kubeconfig = |file: &str, client: &str| -> Result<String, UpstreamError> {
            let path = layout.agent(file);
            layout::write(&path, 0o600, credentials::kubeconfig(api, &authority, &layout.agent(client)).as_bytes())?;
            Ok(format!("--kubeconfig={}", path.display()))
        };
        let name = format!("--hostname-override={}", settings.node_name);

        let config = layout.agent("etc/kubelet.conf");
        layout::write(&config, 0o600, self.kubelet_config(settings).to_string().as_bytes())?;
        let labels: Vec<String> = settings.node_labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let kubelet = [
            format!("--config={}", config.display()),
            kubeconfig("kubelet.kubeconfig", "client-kubelet")?,
            name.clone(),
            format!("--node-ip={}", joined(&settings.node_ips, ",")),
            format!("--node-labels={}", labels.join(",")),
        ];
        let kubelet = async {
            containerd::wait_until_ready().await;
            containerd::import_images(layout).await;
            process::component("kubelet", kubelet.into_iter().chain(self.arguments("kubelet-arg"))).await
        };

        let proxy = [
            kubeconfig("kubeproxy.kubeconfig", "client-kube-proxy")?,
            name,
            format!("--cluster-cidr={}", joined(pods, ",")),
            "--conntrack-max-per-core=0".to_owned(),
            "--healthz-bind-address=127.0.0.1".to_owned(),
            "--proxy-mode=iptables".to_owned(),
        ];
        let proxy = process::component("kube-proxy", proxy.into_iter().chain(self.arguments("kube-proxy-arg")));

        // A kubelet may read only its own node, and kube-proxy all of them.
        let client = |name: &str| -> Result<Client, UpstreamError> {
            let identity = tls::identity(&layout.agent(&format!("{name}.crt")), &layout.agent(&format!("{name}.key")))?;
            Ok(Client::new(api.clone(), tls::client(layout::read(&authority)?.as_bytes(), Some(identity))?))
        };
        let (own_node, nodes) = (client("client-kubelet")?, client("client-kube-proxy")?);
        host::prepare(settings.has_ipv6()).await;
        tokio::select! {
            exited = kubelet => exited,
            never = node_objects::annotate(&own_node, settings) => match never {},
            exited = proxy, if self.has_proxy => exited,
            never = pod_network::maintain(settings, pods, &nodes), if self.has_flannel => match never {},
        }
    }

    fn kubelet_config(&self, settings: &Settings) -> Value {
        let file = |name: &str| settings.layout.agent(name).display().to_string();
        let mut dns = self.flags.list("cluster-dns");
        if dns.is_empty() {
            dns.extend(settings.service_cidrs.first().map(|services| services.address(10).to_string()));
        }
        json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"x509": {"clientCAFile": file("client-ca.crt")}},
            "cgroupDriver": "cgroupfs",
            "clusterDNS": dns,
            "clusterDomain": self.flags.last("cluster-domain").unwrap_or("cluster.local"),
            "containerRuntimeEndpoint": format!("unix://{}", containerd::SOCKET),
            "evictionHard": {"imagefs.available": "5%", "nodefs.available": "5%"},
            "failSwapOn": false,
            "protectKernelDefaults": self.flags.is_set("protect-kernel-defaults"),
            "registerWithTaints": settings.node_taints,
            "serializeImagePulls": false,
            "tlsCertFile": file("serving-kubelet.crt"),
            "tlsPrivateKeyFile": file("serving-kubelet.key"),
        })
    }
}
