//! Starts etcd, kube-apiserver and kube-controller-manager on loopback. They end with the test's process.

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use guest::answers::kubeconfig::AdminIdentity;
use guest::answers::testing::Pki;
use kvm::{CommandSpec, Process, Supervisor};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// Without the node controllers, a node needs no heartbeat.
const CONTROLLERS: &str =
    "daemonset,deployment,garbagecollector,job,namespace,pvc-protection,replicaset,serviceaccount,statefulset";

pub(super) struct ControlPlane {
    pub(super) pki: Pki,
    pub(super) admin: AdminIdentity,
    pub(super) port: u16,
    processes: Vec<Process>,
    supervisor: Supervisor,
    programs: Utf8PathBuf,
    folder: tempfile::TempDir,
}

/// The folder with Kubernetes's programs.
pub(super) fn programs() -> Utf8PathBuf {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ci/tools");
    let output = Command::new(script).arg("kubernetes").stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "`ci/tools kubernetes` failed");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

/// A CA, and one certificate for both the servers and the administrator.
fn pki(key: &KeyPair) -> Pki {
    let (ca_key, mut ca) = (KeyPair::generate().unwrap(), CertificateParams::default());
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
    let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    leaf.distinguished_name.push(DnType::CommonName, "admin");
    leaf.distinguished_name.push(DnType::OrganizationName, "system:masters");
    let leaf_pem = leaf.signed_by(key, &Issuer::new(ca, ca_key)).unwrap().pem();
    Pki { ca_pem, leaf_pem, key_pem: key.serialize_pem() }
}

impl ControlPlane {
    /// Starts etcd and the API server, without waiting for them.
    pub(super) async fn start() -> Self {
        let (programs, folder, key) = (programs(), tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let pki = pki(&key);
        let admin = AdminIdentity::parse(&pki.kubeconfig()).unwrap();
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, client, peer] = listeners.map(|listener| listener.local_addr().unwrap().port());
        for (name, text) in [
            ("ca.pem", &pki.ca_pem),
            ("cert.pem", &pki.leaf_pem),
            ("key.pem", &pki.key_pem),
            ("public.pem", &key.public_key_pem()),
            ("kubeconfig", &admin.kubeconfig(&format!("https://127.0.0.1:{port}"))),
        ] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let supervisor = Supervisor::new().unwrap();
        let mut this = Self { pki, admin, port, processes: Vec::new(), supervisor, programs, folder };
        let [client, peer] = [client, peer].map(|port| format!("http://127.0.0.1:{port}"));
        let etcd = format!(
            "--data-dir=etcd --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        );
        this.processes.push(this.spawn("etcd".into(), etcd.split(' ')).await);
        // The watch cache needs a newer etcd than Debian 12 has.
        let api_server = format!(
            "--etcd-servers={client} --watch-cache=false --bind-address=127.0.0.1 --secure-port={port} \
             --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.43.0.0/16 \
             --tls-cert-file=cert.pem --tls-private-key-file=key.pem --client-ca-file=ca.pem \
             --service-account-key-file=public.pem --service-account-signing-key-file=key.pem \
             --service-account-issuer=https://127.0.0.1 --kubelet-preferred-address-types=InternalIP"
        );
        this.processes.push(this.spawn(this.programs.join("kube-apiserver"), api_server.split(' ')).await);
        this
    }

    pub(super) async fn start_controllers(&mut self) {
        let args = format!("--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --controllers={CONTROLLERS}");
        self.processes.push(self.spawn(self.programs.join("kube-controller-manager"), args.split(' ')).await);
    }

    async fn spawn(&self, program: Utf8PathBuf, args: impl Iterator<Item = &str>) -> Process {
        let mut spec = CommandSpec::new(program.file_name().unwrap(), program.as_str()).args(args);
        spec.cwd = Utf8Path::from_path(self.folder.path()).map(Utf8Path::to_owned);
        self.supervisor.spawn(spec).await.unwrap()
    }

    /// Runs `work`. Panics with the programs' logs if one of them exits, or if `work` hangs.
    pub(super) async fn watching<T>(&self, work: impl Future<Output = T>) -> T {
        let exits = self.processes.iter().map(|process| Box::pin(process.exited()));
        let problem = tokio::select! {
            done = work => return done,
            (exit, index, _) = futures::future::select_all(exits) => format!("{} {exit}", self.processes[index].name()),
            () = tokio::time::sleep(Duration::from_secs(180)) => "timed out".to_owned(),
        };
        let logs: Vec<String> = self.processes.iter().map(Process::stderr_tail).collect();
        panic!("{}\n{problem}", logs.join("\n"));
    }

    /// Runs kubectl with shell-quoted arguments, and returns its output.
    pub(super) async fn kubectl(&self, args: &str) -> String {
        self.try_kubectl(args).await.unwrap_or_else(|error| panic!("kubectl {args}: {error}"))
    }

    /// Like [`Self::kubectl`], but returns the standard error if it fails.
    pub(super) async fn try_kubectl(&self, args: &str) -> Result<String, String> {
        let words = shell_words::split(&format!("--kubeconfig=kubeconfig --cache-dir=cache {args}")).unwrap();
        let kubectl = self.spawn(self.programs.join("kubectl"), words.iter().map(String::as_str)).await;
        let succeeded = self.watching(kubectl.exited()).await.success();
        if succeeded { Ok(kubectl.stdout_tail().trim().to_owned()) } else { Err(kubectl.stderr_tail()) }
    }
}
