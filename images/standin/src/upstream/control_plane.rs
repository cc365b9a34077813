//! kube-apiserver, kube-controller-manager and kube-scheduler, with the flags that k3s gives them.
//! Source: k3s `pkg/daemons/control/server.go`.

use std::time::Duration;

use super::{API_PORT, Forever, Upstream, UpstreamError, process};
use crate::address_families::joined;
use crate::api::App;
use crate::cli::Settings;
use crate::credentials::{self, CertsError};
use crate::http_client::{Client, Endpoint};
use crate::layout::{self, Layout};
use crate::pki::load_or_create_key;
use crate::{logfmt, tls};

const READY_POLL: Duration = Duration::from_millis(500);
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How many polls pass between two log lines.
const POLLS_PER_REPORT: u32 = 20;

/// Where a server's own components reach its kube-apiserver.
pub(super) fn endpoint(settings: &Settings) -> Endpoint {
    Endpoint::of(settings.loopback, API_PORT)
}

/// A client of this server's kube-apiserver, with the certificate `name` from `server/tls`, or with none.
pub(super) fn client(settings: &Settings, name: Option<&str>) -> Result<Client, UpstreamError> {
    let file = |name: &str, suffix: &str| settings.layout.tls(&format!("{name}.{suffix}"));
    let identity = name.map(|name| tls::identity(&file(name, "crt"), &file(name, "key"))).transpose()?;
    let authority = layout::read(&file("server-ca", "crt"))?;
    Ok(Client::new(endpoint(settings), tls::client(authority.as_bytes(), identity)?))
}

/// A client of this server's kube-apiserver that may do everything.
pub(super) fn admin_client(settings: &Settings) -> Result<Client, UpstreamError> {
    Ok(client(settings, Some("client-admin"))?.content_type("application/merge-patch+json"))
}

/// Waits until `/readyz` passes.
pub(super) async fn wait_until_ready(api: &Client) {
    for poll in (0..POLLS_PER_REPORT).cycle() {
        if api.get("/readyz", READY_TIMEOUT).await.is_ok_and(|answer| answer.status.is_success()) {
            break;
        }
        if poll == 0 {
            logfmt::info("Waiting for API server to become available");
        }
        tokio::time::sleep(READY_POLL).await;
    }
    logfmt::info("Kube API server is now running");
}

/// `--flag=PATH` for each pair of a flag and a file in `server/tls`.
fn tls_flags(layout: &Layout, files: &[(&str, &str)]) -> Vec<String> {
    files.iter().map(|(flag, file)| format!("--{flag}={}", layout.tls(file).display())).collect()
}

impl Upstream {
    pub(super) async fn run_api_server(&self, app: &App) -> Forever {
        let (settings, layout) = (&app.settings, &app.settings.layout);
        // kube-apiserver cannot take the public key from a private ECDSA key in PKCS #8.
        let service_key = load_or_create_key(&layout.tls("service.key")).map_err(CertsError::from)?;
        layout::write(&layout.tls("service.pub"), 0o644, service_key.public_key_pem().as_bytes())?;
        let mut args = tls_flags(
            layout,
            &[
                ("client-ca-file", "client-ca.crt"),
                ("kubelet-certificate-authority", "server-ca.crt"),
                ("kubelet-client-certificate", "client-admin.crt"),
                ("kubelet-client-key", "client-admin.key"),
                ("proxy-client-cert-file", "client-auth-proxy.crt"),
                ("proxy-client-key-file", "client-auth-proxy.key"),
                ("requestheader-client-ca-file", "request-header-ca.crt"),
                ("service-account-key-file", "service.pub"),
                ("service-account-signing-key-file", "service.key"),
                ("tls-cert-file", "serving-kube-apiserver.crt"),
                ("tls-private-key-file", "serving-kube-apiserver.key"),
            ],
        );
        let etcd = &app.etcd.http.endpoint;
        if settings.datastore.is_some() {
            args.push(format!("--etcd-servers=http://{etcd}"));
        } else {
            args.push(format!("--etcd-servers=https://{etcd}"));
            let files = [
                ("etcd-cafile", "etcd/server-ca.crt"),
                ("etcd-certfile", "etcd/client.crt"),
                ("etcd-keyfile", "etcd/client.key"),
            ];
            args.extend(tls_flags(layout, &files));
        }
        args.extend([
            format!("--advertise-address={}", settings.advertise),
            format!("--secure-port={API_PORT}"),
            format!("--service-cluster-ip-range={}", joined(&settings.service_cidrs, ",")),
        ]);
        args.extend(
            [
                "--allow-privileged=true",
                "--anonymous-auth=false",
                "--api-audiences=https://kubernetes.default.svc.cluster.local,k3s",
                "--authorization-mode=Node,RBAC",
                "--enable-admission-plugins=NodeRestriction",
                "--kubelet-preferred-address-types=InternalIP",
                "--profiling=false",
                "--requestheader-allowed-names=system:auth-proxy",
                "--requestheader-extra-headers-prefix=X-Remote-Extra-",
                "--requestheader-group-headers=X-Remote-Group",
                "--requestheader-username-headers=X-Remote-User",
                "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
                // Unlike in k3s. The stand-in reads tokens and node passwords from etcd itself, as JSON.
                "--storage-media-type=application/json",
                // Unlike in k3s. The cache needs progress notifications that Debian 12's etcd 3.4 does not send.
                "--watch-cache=false",
                // Unlike in k3s. It keeps an emulated guest busy with bookkeeping.
                "--enable-priority-and-fairness=false",
            ]
            .map(str::to_owned),
        );
        process::component("kube-apiserver", args.into_iter().chain(self.arguments("kube-apiserver-arg"))).await
    }

    /// Runs kube-controller-manager and kube-scheduler, unless they are disabled.
    pub(super) async fn run_controllers(&self, settings: &Settings) -> Forever {
        let layout = &settings.layout;
        let kubeconfig = |file: &str, client: &str| -> Result<String, UpstreamError> {
            let (path, identity) = (layout.cred(file), layout.tls(client));
            let text = credentials::kubeconfig(&endpoint(settings), &layout.tls("server-ca.crt"), &identity);
            layout::write(&path, 0o600, text.as_bytes())?;
            Ok(format!("--kubeconfig={}", path.display()))
        };
        let shared = ["--profiling=false", "--secure-port=0"].map(str::to_owned);

        let mut manager = tls_flags(
            layout,
            &[
                ("cluster-signing-cert-file", "client-ca.crt"),
                ("cluster-signing-key-file", "client-ca.key"),
                ("root-ca-file", "server-ca.crt"),
                ("service-account-private-key-file", "service.key"),
            ],
        );
        manager.extend([
            // k3s gives each controller a service account. Creating those takes an emulated guest long.
            kubeconfig("controller.kubeconfig", "client-admin")?,
            "--allocate-node-cidrs=true".to_owned(),
            format!("--cluster-cidr={}", joined(&settings.cluster_cidrs, ",")),
            format!("--service-cluster-ip-range={}", joined(&settings.service_cidrs, ",")),
        ]);
        let manager = manager.into_iter().chain(shared.clone()).chain(self.arguments("kube-controller-manager-arg"));
        let scheduler = [kubeconfig("scheduler.kubeconfig", "client-scheduler")?];
        let scheduler = scheduler.into_iter().chain(shared).chain(self.arguments("kube-scheduler-arg"));
        tokio::select! {
            exited = process::component("kube-controller-manager", manager),
                if !self.flags.is_set("disable-controller-manager") => exited,
            exited = process::component("kube-scheduler", scheduler), if !self.flags.is_set("disable-scheduler") => exited,
            never = std::future::pending() => never,
        }
    }
}
