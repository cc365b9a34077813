//! Decides whether the certificates of a frozen cluster still allow its use. They age while the cluster is frozen.
//!
//! k3s issues certificates for a year, warns in their last 90 or 120 days, and renews them if it starts in that time
//! (<https://docs.k3s.io/cli/certificate>). A resumed cluster has to behave like a new one. So it is used only for half of the time
//! that its certificates had left when it was frozen.

use images::FrozenCluster;
use jiff::{SignedDuration, Timestamp};

/// The file with the time at which the first certificate expires, in RFC 3339. VMs without a cluster have none.
pub(super) const EXPIRY: &str = "certificates-expire";
/// How far the host's clock may have been set back since the freezing. Certificates are not valid before they were issued.
const CLOCK_SLACK: SignedDuration = SignedDuration::from_secs(5);

/// Why a frozen cluster must not be used at this time, if that is so.
///
/// # Errors
/// Fails if its times cannot be read.
pub(super) fn outdated(cluster: &FrozenCluster, now: Timestamp) -> Result<Option<String>, images::Error> {
    if !cluster.has(EXPIRY) {
        return Ok(None);
    }
    let corrupt = |error: jiff::Error| images::Error::Corrupt { path: cluster.path(EXPIRY), reason: error.to_string() };
    let (frozen, expiry) = (cluster.created().parse(), cluster.text(EXPIRY)?.parse());
    Ok(judge(frozen.map_err(corrupt)?, expiry.map_err(corrupt)?, now))
}

fn judge(frozen: Timestamp, expiry: Timestamp, now: Timestamp) -> Option<String> {
    let age = now.duration_since(frozen);
    if age < -CLOCK_SLACK {
        Some(format!("the machines were frozen at {frozen}, which is in the future according to this host's clock"))
    } else if age > expiry.duration_since(frozen) / 2 {
        Some(format!("the machines frozen at {frozen} are too old (their certificates expire at {expiry})"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_used_for_half_of_the_life_of_its_certificates() {
        let frozen: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let days = |days: i64| frozen + SignedDuration::from_hours(24 * days);
        let after = |age: i64| judge(frozen, days(365), days(age));
        assert_eq!([0, 1, 182].map(after), [None, None, None]);
        let old = "the machines frozen at 2026-01-01T00:00:00Z are too old (their certificates expire at \
             2027-01-01T00:00:00Z)";
        assert_eq!([183, 400].map(|age| after(age).unwrap()), [old, old]);
        assert!(after(-1).unwrap().contains("in the future"));
    }
}
