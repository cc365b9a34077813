//! Fragments of k3s's log lines that the harness acts on while it waits.

/// Messages that k3s and its etcd log during startup, in any version. Each marks a stage of a start.
pub const STAGES: [&str; 13] = [
    "Starting k3s",
    "starting an etcd server",
    "added member",
    "became leader at term",
    "ready to serve client requests",
    "Running kube-apiserver",
    "Running kube-scheduler",
    "Wrote kubeconfig",
    "Running kubelet",
    "Successfully registered node",
    "CIDR not assigned yet",
    "Flannel found PodCIDR assigned",
    UP,
];

/// Part of the message with which a server or an agent finishes its start.
pub const UP: &str = "is up and running";

/// Markers of the message that a Go program logs before it exits, or that k3s logs when one of its components fails. Today's
/// Kubernetes logs a lost lease as an ordinary error, and then exits.
pub const FATAL_MARKERS: [&str; 7] = [
    "level=fatal ",
    "level=panic ",
    "FATA[",
    "panic: ",
    "fatal error: ",
    "Shutdown request received: ",
    "eaderelection lost",
];

/// Fragments of error messages about a server that does not answer, or not yet.
pub const UNREACHABLE_MARKERS: [&str; 12] = [
    "connection refused",
    "connection reset",
    "no route to host",
    "unreachable",
    "EOF",
    "timeout",
    "timed out",
    "deadline exceeded",
    "503",
    "unhealthy cluster",
    "not enough started members",
    "no leader",
];

/// Part of the fatal message with which a kubelet gives up on its node.
pub const KUBELET_GAVE_UP: &str = "Failed to initialize CSINode after retrying";

/// What k3s logs just before it starts a node's CNI and network policy controller.
pub const NETWORK_STARTS: &str = "Annotations and labels have ";

/// What k3s logs before and after flannel's wait for its node's range of addresses, which can take minutes. The network
/// policy controller starts after that.
pub const FLANNEL_WAITS: &str = "Starting flannel with backend";
pub const FLANNEL_GOES_ON: &str = "Flannel found PodCIDR assigned";

/// What k3s logs once its network policy controller has stopped waiting for the node, in any version.
pub const POLICY_CONTROLLER_STARTS: [&str; 3] =
    ["Starting network policy controller", "Starting the netpol controller", "Skipping network policy controller"];

/// Part of the message with which k3s exits when its containerd has.
pub const CONTAINERD_EXITED: &str = "containerd exited: ";

/// What a server says of an empty token file, without naming it.
pub const TOKEN_UNREADABLE: &str = "failed to normalize server token";

/// Part of the message with which the API server rejects an old token of a controller or a pod.
pub const TOKEN_EXPIRED: &str = "service account token has expired";

/// The beginnings of messages that say what a starting k3s is busy with, besides [`STAGES`].
pub const ACTIVITIES: [&str; 9] = [
    "Preparing data dir",
    "Importing images",
    "Waiting ",
    "Polling for ",
    "Adding member ",
    "Connection to etcd is ready",
    "Running ",
    "Failed to validate connection",
    "Network policy controller waiting",
];

/// The beginnings of messages about something that k3s tries again. The error follows after a colon.
pub const RETRIES: [&str; 4] = ["Waiting ", "Polling for ", "Failed to validate connection", "failed to get CA certs"];

/// Whether a line has one of [`FATAL_MARKERS`].
#[must_use]
pub fn is_fatal(line: &str) -> bool {
    FATAL_MARKERS.iter().any(|marker| line.contains(marker))
}
