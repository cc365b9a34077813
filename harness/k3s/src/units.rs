//! The systemd units that run k3s in a guest.

/// The unit of a k3s server; installed, not enabled.
pub const SERVER: &str = "k3s-server.service";

/// The unit of a k3s agent; installed, not enabled.
pub const AGENT: &str = "k3s-agent.service";

/// Environment file of the server unit: `K3S_ARGS="…"`.
pub const SERVER_ENV_PATH: &str = "/etc/default/k3s-server";

/// Environment file of the agent unit: `K3S_ARGS="…"`.
pub const AGENT_ENV_PATH: &str = "/etc/default/k3s-agent";

/// The units of a guest image that run k3s.
pub const IN_IMAGE: [&str; 2] = [SERVER, AGENT];

/// The server unit of k3s's install script. Some images use it for both roles.
pub const INSTALLED: &str = "k3s.service";

/// All units that may run k3s.
pub const ALL: [&str; 3] = [SERVER, AGENT, INSTALLED];

/// Whether a unit belongs to k3s, judging by its name.
#[must_use]
pub fn is_k3s(unit: &str) -> bool {
    unit.starts_with("k3s")
}
