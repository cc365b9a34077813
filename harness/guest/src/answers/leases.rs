//! Reads leases of the Kubernetes API: which component holds one, and when it was last renewed.
//!
//! Source: `k8s.io/api/coordination/v1/types.go`.

use serde::Deserialize;

use super::json::{self, AtMost};
use super::refused::{Refused, excerpt};

/// Maximum number of leases in a namespace. k3s itself has a handful.
const LEASES_MAX: usize = 512;
/// Maximum lease duration. Longer ones are clamped to it.
const DURATION_MAX_S: u32 = 24 * 60 * 60;

/// A lease that has a holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub name: String,
    /// The holder's name for itself, such as `server-1_ab`.
    pub holder: String,
    /// How long after the last renewal another component may take the lease over.
    pub duration_s: u32,
    /// When it was last renewed, as the holder wrote it.
    pub renewed: String,
    /// The object's `resourceVersion`, which lets the API detect whether the lease has changed since.
    pub version: String,
}

#[derive(Deserialize)]
struct List {
    items: AtMost<Object, LEASES_MAX>,
}

#[derive(Deserialize)]
struct Object {
    metadata: Meta,
    spec: Option<Spec>,
}

#[derive(Deserialize)]
struct Meta {
    name: String,
    #[serde(default, rename = "resourceVersion")]
    version: String,
}

#[derive(Deserialize)]
struct Spec {
    #[serde(rename = "holderIdentity")]
    holder: Option<String>,
    #[serde(rename = "leaseDurationSeconds")]
    duration_s: Option<u32>,
    #[serde(rename = "renewTime")]
    renewed: Option<String>,
}

impl Lease {
    /// Reads a `LeaseList`. A lease without a holder, a duration or a renewal is left out.
    pub fn parse_list(body: &[u8]) -> Result<Vec<Self>, Refused> {
        let list: List = json::read(body)?;
        let held = |object: Object| {
            let Spec { holder, duration_s, renewed } = object.spec?;
            Some(Self {
                name: excerpt(&object.metadata.name),
                holder: excerpt(&holder.filter(|holder| !holder.is_empty())?),
                duration_s: duration_s?.min(DURATION_MAX_S),
                renewed: excerpt(&renewed?),
                version: excerpt(&object.metadata.version),
            })
        };
        Ok(list.items.0.into_iter().filter_map(held).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_as_an_api_server_writes_them() {
        let body = br#"{"kind":"LeaseList","items":[
            {"metadata":{"name":"kube-scheduler","resourceVersion":"7"},"spec":{"holderIdentity":"server-1_ab","leaseDurationSeconds":15,
             "acquireTime":"2026-11-21T02:44:00.000000Z","renewTime":"2026-11-21T02:45:00.123456Z","leaseTransitions":0}},
            {"metadata":{"name":"released"},"spec":{"holderIdentity":"","leaseDurationSeconds":1,"renewTime":"x"}},
            {"metadata":{"name":"empty"}}, {"metadata":{"name":"new"},"spec":{}}]}"#;
        let leases = Lease::parse_list(body).unwrap();
        let [lease] = leases.as_slice() else { panic!("{leases:?}") };
        assert_eq!(
            (lease.name.as_str(), lease.holder.as_str(), lease.duration_s),
            ("kube-scheduler", "server-1_ab", 15)
        );
        assert_eq!((lease.renewed.as_str(), lease.version.as_str()), ("2026-11-21T02:45:00.123456Z", "7"));
    }

    #[test]
    fn malformed_fields_are_rejected_by_name() {
        let many = format!(r#"{{"items":[{}]}}"#, vec![r#"{"metadata":{"name":"a"}}"#; LEASES_MAX + 1].join(","));
        for (body, expected) in [
            (many.as_str(), "items: more than 512 elements"),
            (r#"{"items":[{"metadata":{"name":"a"},"spec":{"leaseDurationSeconds":-1}}]}"#, "items[0].spec."),
            (r#"{"items":[{}]}"#, "items[0]: missing field `metadata`"),
            ("starting", "the response: expected value"),
        ] {
            let refused = Lease::parse_list(body.as_bytes()).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
        }
        // An endless lease is clamped to the maximum duration, so that nothing waits for it forever.
        let long = br#"{"items":[{"metadata":{"name":"a"},"spec":{"holderIdentity":"b","leaseDurationSeconds":4294967295,"renewTime":""}}]}"#;
        assert_eq!(Lease::parse_list(long).unwrap()[0].duration_s, DURATION_MAX_S);
    }
}
