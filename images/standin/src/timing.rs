//! The timeouts that k3s passes on to its components, and their defaults.
//!
//! Sources: k3s `pkg/etcd` (heartbeat and election), client-go `leaderelection` (the lease's three times and how they
//! relate), kube-controller-manager and kubelet (`--node-monitor-grace-period`, `--node-status-update-frequency`),
//! wrangler `pkg/leader` (the leases of k3s's own controllers).

use std::time::Duration;

use crate::cli::CliError;
use crate::flags::Values;

/// Flags that pass arguments to individual components.
const ETCD: &str = "etcd-arg";
const CONTROLLER: &str = "kube-controller-manager-arg";
const SCHEDULER: &str = "kube-scheduler-arg";
const CLOUD: &str = "kube-cloud-controller-manager-arg";
const KUBELET: &str = "kubelet-arg";

/// The times of one component's leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ElectionTiming {
    /// How long a lease is valid if it is not renewed.
    pub(crate) lease: Duration,
    /// How long its holder tries to renew it before it gives up.
    pub(crate) renew_deadline: Duration,
    /// Pause between two tries.
    pub(crate) retry_period: Duration,
}

impl Default for ElectionTiming {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }
}

/// The configurable timeouts of the stand-in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Timing {
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_ms: u64,
    pub(crate) controller: ElectionTiming,
    pub(crate) scheduler: ElectionTiming,
    pub(crate) cloud: ElectionTiming,
    /// How long a node may go without a heartbeat.
    pub(crate) node_grace: Duration,
    /// How often a kubelet writes its node's status.
    pub(crate) node_status: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: 500,
            election_ms: 5_000,
            controller: ElectionTiming::default(),
            scheduler: ElectionTiming::default(),
            cloud: ElectionTiming::default(),
            node_grace: Duration::from_secs(50),
            node_status: Duration::from_secs(10),
        }
    }
}

impl Timing {
    /// Returns the timeouts that the command line sets, and the arguments that have no effect here.
    ///
    /// # Errors
    /// Fails on an invalid duration, or on durations that leader election does not accept.
    pub(crate) fn of(values: &Values) -> Result<(Self, Vec<String>), CliError> {
        let mut timing = Self::default();
        let mut without_effect = Vec::new();
        for flag in [ETCD, CONTROLLER, SCHEDULER, CLOUD, KUBELET] {
            for argument in values.all(flag) {
                if !timing.apply_argument(flag, argument)? {
                    without_effect.push(format!("{flag}={argument}"));
                }
            }
        }
        for election in [&timing.controller, &timing.scheduler, &timing.cloud] {
            election.check()?;
        }
        Ok((timing, without_effect))
    }

    /// Applies one argument of a component. Returns `false` if it has no effect here.
    fn apply_argument(&mut self, flag: &'static str, argument: &str) -> Result<bool, CliError> {
        let wrong = || CliError::Value { flag, value: argument.to_owned() };
        let (name, value) = argument.trim_start_matches('-').split_once('=').ok_or_else(wrong)?;
        let time = || go_duration(value).ok_or_else(wrong);
        match (flag, name) {
            (ETCD, "heartbeat-interval") => self.heartbeat_ms = value.parse().map_err(|_| wrong())?,
            (ETCD, "election-timeout") => self.election_ms = value.parse().map_err(|_| wrong())?,
            (CONTROLLER, "node-monitor-grace-period") => self.node_grace = time()?,
            (KUBELET, "node-status-update-frequency") => self.node_status = time()?,
            _ => {
                let election = match flag {
                    CONTROLLER => &mut self.controller,
                    SCHEDULER => &mut self.scheduler,
                    CLOUD => &mut self.cloud,
                    _ => return Ok(false),
                };
                match name {
                    "leader-elect-lease-duration" => election.lease = time()?,
                    "leader-elect-renew-deadline" => election.renew_deadline = time()?,
                    "leader-elect-retry-period" => election.retry_period = time()?,
                    _ => return Ok(false),
                }
            }
        }
        Ok(true)
    }
}

impl ElectionTiming {
    /// The times of k3s's own leases, which only variables set. `None` if one is invalid.
    pub(crate) fn of_k3s(env: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let time = |name: &str, default_s| match env(name).filter(|value| !value.is_empty()) {
            Some(value) => go_duration(&value),
            None => Some(Duration::from_secs(default_s)),
        };
        let times = Self {
            lease: time("CATTLE_ELECTION_LEASE_DURATION", 45)?,
            renew_deadline: time("CATTLE_ELECTION_RENEW_DEADLINE", 30)?,
            retry_period: time("CATTLE_ELECTION_RETRY_PERIOD", 2)?,
        };
        times.check().ok().map(|()| times)
    }

    /// Checks the three times as client-go's leader election does.
    fn check(self) -> Result<(), CliError> {
        if self.lease <= self.renew_deadline {
            return Err(CliError::Timing("leaseDuration must be greater than renewDeadline"));
        }
        // JitterFactor is 1.2.
        if self.renew_deadline <= self.retry_period * 6 / 5 {
            return Err(CliError::Timing("renewDeadline must be greater than retryPeriod*JitterFactor"));
        }
        Ok(())
    }
}

/// A duration as Go's `time.ParseDuration` reads it, without a sign: `150s`, `2m30s`, `1.5h`, `500ms`.
pub(crate) fn go_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut rest = text;
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, behind) = rest.split_at(digits);
        let unit_len = behind.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(behind.len());
        let (unit, behind) = behind.split_at(unit_len);
        let seconds = match unit {
            "ms" => 0.001,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3_600.0,
            _ => return None,
        };
        total = total.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?)?;
        rest = behind;
    }
    (!text.is_empty()).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::parse;

    fn timing(line: &str) -> Result<(Timing, Vec<String>), CliError> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Timing::of(&parse(&args, true, |_| None).unwrap())
    }

    #[test]
    fn component_arguments_set_their_timeouts() {
        let (timing, without_effect) = timing(
            "--etcd-arg=heartbeat-interval=4000 --etcd-arg election-timeout=40000 --etcd-arg=quota-backend-bytes=1 \
             --kube-controller-manager-arg=leader-elect-lease-duration=150s \
             --kube-controller-manager-arg=leader-elect-renew-deadline=2m \
             --kube-controller-manager-arg=leader-elect-retry-period=15s \
             --kube-controller-manager-arg=--node-monitor-grace-period=6m40s \
             --kube-scheduler-arg=leader-elect-lease-duration=60s --kube-scheduler-arg=v=4 \
             --kube-cloud-controller-manager-arg=leader-elect-renew-deadline=14s \
             --kubelet-arg=node-status-update-frequency=1m40s",
        )
        .unwrap();
        assert_eq!((timing.heartbeat_ms, timing.election_ms), (4_000, 40_000));
        let elections = [timing.controller, timing.scheduler, timing.cloud]
            .map(|times| [times.lease, times.renew_deadline, times.retry_period].map(|time| time.as_secs()));
        assert_eq!(elections, [[150, 120, 15], [60, 10, 2], [15, 14, 2]]);
        assert_eq!([timing.node_grace, timing.node_status].map(|time| time.as_secs()), [400, 100]);
        assert_eq!(without_effect, ["etcd-arg=quota-backend-bytes=1", "kube-scheduler-arg=v=4"]);
    }

    #[test]
    fn invalid_election_times_are_rejected_like_client_go() {
        let lease = timing("--kube-controller-manager-arg=leader-elect-lease-duration=10s").unwrap_err();
        assert_eq!(lease.to_string(), "leaseDuration must be greater than renewDeadline");
        let retry = timing("--kube-scheduler-arg=leader-elect-retry-period=9s").unwrap_err();
        assert_eq!(retry.to_string(), "renewDeadline must be greater than retryPeriod*JitterFactor");
        for wrong in ["heartbeat-interval=4s", "election-timeout", "election-timeout="] {
            assert!(timing(&format!("--etcd-arg={wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn variables_set_the_times_of_k3s_own_leases() {
        let with = |name: &str, value: &str| {
            let times = ElectionTiming::of_k3s(|asked| (asked == name).then(|| value.to_owned()))?;
            Some([times.lease, times.renew_deadline, times.retry_period].map(|time| time.as_secs()))
        };
        assert_eq!(with("CATTLE_ELECTION_LEASE_DURATION", ""), Some([45, 30, 2]));
        assert_eq!(with("CATTLE_ELECTION_LEASE_DURATION", "3m"), Some([180, 30, 2]));
        assert_eq!(with("CATTLE_ELECTION_RENEW_DEADLINE", "40s"), Some([45, 40, 2]));
        assert_eq!(with("CATTLE_ELECTION_RETRY_PERIOD", "10s"), Some([45, 30, 10]));
        assert_eq!(with("CATTLE_ELECTION_RENEW_DEADLINE", "45s"), None);
        assert_eq!(with("CATTLE_ELECTION_RETRY_PERIOD", "2"), None);
    }

    #[test]
    fn durations_are_parsed_like_go() {
        for (text, ms) in [("150s", 150_000), ("2m30s", 150_000), ("1.5h", 5_400_000), ("500ms", 500), ("0", 0)] {
            assert_eq!(go_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "5", "s", "5d", "-1s", "1..2s", "1e400s"] {
            assert_eq!(go_duration(text), None, "{text}");
        }
    }

    #[test]
    fn a_components_argument_is_not_split_at_commas() {
        let argument = "kube-controller-manager-arg=controllers=*,-job";
        assert_eq!(timing(&format!("--{argument}")).unwrap().1, [argument]);
    }
}
