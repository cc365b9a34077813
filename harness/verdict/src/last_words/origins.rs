//! Detects which programs and machines the lines of a log come from, and suggests other logs to fetch.

use crate::evidence::SourceKind;
use crate::line::Line;

/// The programs and machines that appear in a log. Each sees only part of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LogOrigins {
    /// kubectl, ansible, terraform or a test, which see the cluster from outside.
    pub(crate) orchestrator: bool,
    /// A server's k3s, etcd or kubelet.
    pub(crate) server: bool,
    /// An agent's k3s.
    pub(crate) agent: bool,
    pub(crate) systemd: bool,
    /// A tool that creates VMs.
    pub(crate) vm_tool: bool,
    /// RKE2 instead of k3s.
    pub(crate) rke2: bool,
    /// k3s itself.
    pub(crate) k3s: bool,
    /// Talos, which has no journal and no shell.
    pub(crate) talos: bool,
    /// Pods in a state such as `CrashLoopBackOff` or `Pending`.
    pub(crate) pods: bool,
    /// Pods that ran and exited. Only these have logs of a previous container.
    pub(crate) pods_crashed: bool,
    /// Output of `kubectl describe` for pods.
    pub(crate) pods_described: bool,
    /// The pods' own logs.
    pub(crate) pod_logs: bool,
    /// A guest's console or its cloud-init.
    pub(crate) guest: bool,
}

impl LogOrigins {
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            orchestrator: self.orchestrator || other.orchestrator,
            server: self.server || other.server,
            agent: self.agent || other.agent,
            systemd: self.systemd || other.systemd,
            vm_tool: self.vm_tool || other.vm_tool,
            rke2: self.rke2 || other.rke2,
            k3s: self.k3s || other.k3s,
            talos: self.talos || other.talos,
            pods: self.pods || other.pods,
            pods_crashed: self.pods_crashed || other.pods_crashed,
            pods_described: self.pods_described || other.pods_described,
            pod_logs: self.pod_logs || other.pod_logs,
            guest: self.guest || other.guest,
        }
    }

    /// Advice on fetching the logs of the origins that are missing.
    pub(crate) fn missing(self) -> Vec<String> {
        let (server, agent) = if self.rke2 { ("rke2-server", "rke2-agent") } else { ("k3s", "k3s-agent") };
        let of_node = self.server || self.agent || self.talos;
        let mut out = Vec::new();
        if self.systemd && !of_node {
            out.push(format!(
                "this log only has systemd's messages: fetch the unit's own log with `journalctl -b -u UNIT` ({server}, {agent})"
            ));
        } else if self.orchestrator && !of_node && !self.pods_described {
            out.push(format!(
                "this log only shows a client of the cluster: fetch `journalctl -u {server}` from the servers"
            ));
        } else if self.agent && !self.server {
            out.push(format!(
                "this is only the agent's side: fetch `journalctl -u {server}` from the servers for the same period"
            ));
        }
        if self.rke2 && self.server && !self.pod_logs {
            out.push(
                "RKE2 runs etcd and the API server as pods: fetch /var/log/pods/kube-system_etcd-* and _kube-apiserver-* too"
                    .to_owned(),
            );
        }
        if self.vm_tool && !self.server && !self.guest {
            out.push(
                "this is only the host's side: fetch the guest's console and /var/log/cloud-init-output.log".to_owned(),
            );
        }
        let of_pods = [
            (!self.pods_described, "`kubectl describe pod`"),
            (self.pods_crashed && !self.pod_logs, "`kubectl logs --previous`"),
        ];
        let of_pods: Vec<&str> = of_pods.into_iter().filter(|(lacks, _)| *lacks).map(|(_, command)| command).collect();
        if self.pods && !of_pods.is_empty() {
            out.push(format!("for details on the pods: {}", of_pods.join(", ")));
        }
        out
    }
}

/// The origins that a line reveals.
pub(super) fn of(line: &Line<'_>, text: &str) -> LogOrigins {
    let unit = line.unit.as_deref().unwrap_or_default();
    let has = |phrases: &[&str]| phrases.iter().any(|word| text.contains(word));
    let agent = unit.contains("k3s-agent")
        || unit.contains("rke2-agent")
        || has(&["agent configuration", "k3s agent", "failed to get CA certs"]);
    // kubectl writes lines of the same form.
    let component =
        matches!(line.kind, SourceKind::Klog | SourceKind::Etcd) && !has(&["current server API group list"]);
    let server = ["k3s", "rke2", "etcd", "kubelet", "k3s-server", "rke2-server"].contains(&unit)
        || component
        || has(&["msg=\"Starting k3s v", "is up and running", "msg=\"Starting rke2 v"]);
    LogOrigins {
        orchestrator: has(&[
            "Error from server",
            "The connection to the server",
            "timed out waiting for the condition",
            "FAILED! =>",
            "UNREACHABLE! =>",
            "kubectl",
            "TASK [",
            "Unable to connect to the server",
        ]),
        server: server && !agent,
        agent,
        systemd: line.kind == SourceKind::Systemd || unit == "systemd" || has(&["systemctl status "]),
        vm_tool: has(&[
            "vagrant",
            "multipass",
            "virDomain",
            "libvirt",
            "Bringing machine",
            "launch failed",
            "limactl",
            "cloud-init",
        ]),
        rke2: text.contains("rke2") || unit.contains("rke2"),
        k3s: text.contains("k3s.service") || unit.contains("k3s") || text.contains("/k3s/"),
        talos: unit == "talos" || text.contains("talosctl"),
        pods: has(&["CrashLoopBackOff", "ContainerCreating", "ImagePullBackOff", "ErrImagePull"])
            || (text.contains("Pending ") && text.contains(" 0/")),
        pods_crashed: has(&["CrashLoopBackOff", "Back-off restarting failed container"]),
        pods_described: has(&[
            "Controlled By: ",
            "FailedScheduling",
            "FailedMount",
            "FailedAttachVolume",
            "kubectl describe",
        ]) || (text.trim_start().starts_with("Type ") && text.contains(" Reason ")),
        pod_logs: has(&["/var/log/pods/", "crictl logs"]) || (text.contains("kubectl ") && text.contains(" logs ")),
        guest: unit == "cloud-init" || has(&["Cloud-init v.", "Linux version ", " login: "]),
    }
}
