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
    "is up and running",
];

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
