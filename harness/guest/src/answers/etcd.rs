//! Parses etcd's member list and health responses.

use std::fmt;

use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize};

use super::json::{self, AtMost};
use super::refused::{Refused, excerpt};

/// Maximum number of members. etcd itself recommends at most seven.
const MEMBERS_MAX: usize = 64;
/// Maximum number of peer or client URLs per member.
const URLS_MAX: usize = 8;
/// Maximum length of a member's name: a host name and a suffix.
const NAME_MAX_BYTES: usize = 253;
/// Maximum length of a URL.
const URL_MAX_BYTES: usize = 256;

/// A member of the etcd cluster, as another member lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EtcdMember {
    pub id: u64,
    /// Its name; empty until it has started.
    pub name: String,
    /// Where its peers reach it.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// Where clients reach it; empty until it has started.
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    /// Whether it is a learner, which has no vote yet.
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
}

#[derive(Deserialize)]
struct Member {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(default, rename = "peerURLs")]
    peer_urls: AtMost<String, URLS_MAX>,
    #[serde(default, rename = "clientURLs")]
    client_urls: AtMost<String, URLS_MAX>,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

impl EtcdMember {
    /// Reads the answer of `/members`: the members, sorted by name.
    pub fn parse_list(body: &[u8]) -> Result<Vec<EtcdMember>, Refused> {
        let list: AtMost<Member, MEMBERS_MAX> = json::read(body)?;
        let checked = list
            .0
            .into_iter()
            .enumerate()
            .map(|(index, member)| Self::checked(member).map_err(|refused| refused.within(&format!("[{index}]"))));
        let mut members = checked.collect::<Result<Vec<_>, _>>()?;
        members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Ok(members)
    }

    fn checked(member: Member) -> Result<Self, Refused> {
        let Member { id, name, peer_urls, client_urls, is_learner } = member;
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        if name.len() > NAME_MAX_BYTES || !name.bytes().all(plain) {
            return Err(Refused::new("name", format!("`{}` is not a valid member name", excerpt(&name))));
        }
        for (field, urls) in [("peerURLs", &peer_urls.0), ("clientURLs", &client_urls.0)] {
            if let Some((index, url)) = urls.iter().enumerate().find(|(_, url)| !is_address(url)) {
                return Err(Refused::new(
                    format!("{field}[{index}]"),
                    format!("`{}` is not a valid member URL", excerpt(url)),
                ));
            }
        }
        Ok(Self { id, name, peer_urls: peer_urls.0, client_urls: client_urls.0, is_learner })
    }
}

/// Whether `url` is `http(s)://HOST:PORT`, the form that etcd itself accepts.
fn is_address(url: &str) -> bool {
    let Some(authority) = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")) else { return false };
    let Some((host, port)) = authority.rsplit_once(':') else { return false };
    let plain = |b: u8| b.is_ascii_alphanumeric() || b".-:[]".contains(&b);
    url.len() <= URL_MAX_BYTES && !host.is_empty() && host.bytes().all(plain) && port.parse::<u16>().is_ok()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EtcdHealth {
    /// Whether it is healthy: it has a leader, no alarm is raised, and a read went through.
    pub healthy: bool,
    /// Why it is not healthy. This is never empty then, even if etcd gives no reason.
    pub reason: String,
}

#[derive(Deserialize)]
struct Health {
    health: Flag,
    #[serde(default)]
    reason: String,
}

impl EtcdHealth {
    /// Reads `{"health":"true","reason":""}`; older releases have no reason and newer ones may write a boolean.
    pub fn parse(body: &[u8]) -> Result<EtcdHealth, Refused> {
        let Health { health, reason } = json::read(body)?;
        let reason = if reason.is_empty() && !health.0 { "no reason given".to_owned() } else { excerpt(&reason) };
        Ok(EtcdHealth { healthy: health.0, reason })
    }
}

/// Reads from the answer of `/metrics` whether a member is etcd's leader.
pub fn is_leader(metrics: &[u8]) -> Result<bool, Refused> {
    const GAUGE: &str = "etcd_server_is_leader";
    let mut lines = metrics.split(|byte| *byte == b'\n');
    match lines.find_map(|line| line.strip_prefix(GAUGE.as_bytes())?.strip_prefix(b" ")) {
        Some(b"1") => Ok(true),
        Some(b"0") => Ok(false),
        _ => Err(Refused::new(GAUGE, "expected 0 or 1")),
    }
}

/// The hash of a member's data, from the revision that it has compacted to one that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdHash {
    pub hash: u32,
    pub compacted: i64,
    /// The member's latest revision.
    pub revision: i64,
}

impl EtcdHash {
    /// Reads the answer of `/members/hashkv`, which leaves out numbers that are zero.
    pub fn parse(body: &[u8]) -> Result<Self, Refused> {
        #[derive(Deserialize)]
        struct Header {
            revision: i64,
        }
        #[derive(Deserialize)]
        struct Response {
            header: Header,
            #[serde(default)]
            hash: u32,
            #[serde(default)]
            compact_revision: i64,
        }
        let Response { header, hash, compact_revision } = json::read(body)?;
        Ok(Self { hash, compacted: compact_revision, revision: header.revision })
    }
}

/// `true` or `"true"`. Any other text counts as false.
struct Flag(bool);

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;
        impl Visitor<'_> for Either {
            type Value = Flag;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a boolean or a string")
            }
            fn visit_bool<E: de::Error>(self, flag: bool) -> Result<Flag, E> {
                Ok(Flag(flag))
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Flag, E> {
                Ok(Flag(text == "true"))
            }
        }
        deserializer.deserialize_any(Either)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_read_from_its_gauge() {
        let metrics = |value| format!("# TYPE etcd_server_is_leader gauge\netcd_server_is_leader{value}\nother 1\n");
        let read = |value| is_leader(metrics(value).as_bytes()).ok();
        assert_eq!([" 1", " 0", " 10", "_total 1"].map(read), [Some(true), Some(false), None, None]);
    }

    #[test]
    fn members_as_etcd_writes_them() {
        let body = br#"[{"id":9372538179322589801,"peerURLs":["https://192.168.200.1:2380"],"name":"server-1-0ca5ed10","clientURLs":["https://192.168.200.1:2379"]},
            {"id":7,"peerURLs":["https://[fd00::2]:2380"],"name":"","isLearner":true},{"id":8,"name":"","peerURLs":null}]"#;
        let members = EtcdMember::parse_list(body).unwrap();
        assert_eq!(members.iter().map(|m| m.id).collect::<Vec<_>>(), [7, 8, 9_372_538_179_322_589_801]);
        assert!(members[0].is_learner && members[0].name.is_empty() && members[0].client_urls.is_empty());
        assert_eq!(members[2].client_urls, ["https://192.168.200.1:2379"]);
        assert!(!members[2].is_learner);
    }

    #[test]
    fn malformed_member_fields_are_rejected_by_name() {
        let many = format!("[{}]", vec![r#"{"id":1}"#; MEMBERS_MAX + 1].join(","));
        let urls = format!(r#"[{{"id":1,"peerURLs":[{}]}}]"#, [r#""https://a:1""#; URLS_MAX + 1].join(","));
        let name = format!(r#"[{{"id":1,"name":"{}"}}]"#, "x".repeat(NAME_MAX_BYTES + 1));
        for (body, expected) in [
            (many.as_str(), "the response: more than 64 elements"),
            (&urls, "[0].peerURLs: more than 8 elements"),
            (&name, "[0].name: `xxx"),
            (r#"[{"id":1,"name":"a\u001b[2Jb"}]"#, "[0].name: `a\\x1b[2Jb` is not a valid member name"),
            (r#"[{"id":1,"name":"a b"}]"#, "[0].name: `a b` is not"),
            (
                r#"[{"id":1},{"id":2,"peerURLs":["https://1.2.3.4:2380/\n"]}]"#,
                "[1].peerURLs[0]: `https://1.2.3.4:2380/` is not",
            ),
            (r#"[{"id":1,"clientURLs":["unix:///x"]}]"#, "[0].clientURLs[0]: `unix:///x` is not"),
            (r#"[{"id":1,"clientURLs":["https://u:p@h:1"]}]"#, "[0].clientURLs[0]: `https://u:p@h:1` is not"),
            (r#"[{"id":1,"clientURLs":["https://:1"]}]"#, "[0].clientURLs[0]: `https://:1` is not"),
            (r#"[{"id":"1"}]"#, "[0].id: invalid type"),
            (r#"[{}]"#, "[0]: missing field `id`"),
            (r#"{"members":[]}"#, "the response: invalid type: map"),
            ("starting", "the response: expected value"),
        ] {
            let refused = EtcdMember::parse_list(body.as_bytes()).unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
            assert!(refused.len() < 600, "{refused}");
        }
    }

    #[test]
    fn health_in_all_its_spellings() {
        let read = |body: &str| EtcdHealth::parse(body.as_bytes());
        assert!(read(r#"{"health":"true"}"#).unwrap().healthy);
        assert!(read(r#"{"health":true}"#).unwrap().healthy);
        let no = read(r#"{"health":"false","reason":"RAFT NO LEADER"}"#).unwrap();
        assert_eq!((no.healthy, no.reason.as_str()), (false, "RAFT NO LEADER"));
        assert_eq!(read(r#"{"health":"false"}"#).unwrap().reason, "no reason given");
        assert!(read("starting").is_err());
        assert!(read("{}").unwrap_err().to_string().contains("`health`"));
        assert!(read(r#"{"health":1}"#).unwrap_err().to_string().starts_with("health: "));
        let loud = format!(r#"{{"health":"false","reason":"\u001b]0;x\u0007{}"}}"#, "y".repeat(10_000));
        let reason = read(&loud).unwrap().reason;
        assert!(reason.starts_with("\\x1b]0;x\\x07y") && reason.len() < 400, "{reason}");
    }
}
