//! Parses the cluster's domain, and the header of a name server's response (RFC 1035, 4.1.1).

use serde_json::Value;

use super::refused::Refused;

/// The size of a message's header.
pub(crate) const HEADER_BYTES: usize = 12;

/// The domain that the ConfigMap of CoreDNS gives to its plugin `kubernetes`, if that is a valid name.
#[must_use]
pub fn cluster_domain(config_map: &Value) -> Option<&str> {
    let mut lines = config_map["data"]["Corefile"].as_str()?.lines();
    let domain = lines.find_map(|line| line.trim().strip_prefix("kubernetes ")?.split_whitespace().next())?;
    let is_label = |label: &str| {
        (1..64).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    Some(domain.trim_end_matches('.')).filter(|domain| domain.len() < 200 && domain.split('.').all(is_label))
}

/// Checks that a response has at least one answer.
pub(crate) fn check_answered(header: &[u8; HEADER_BYTES]) -> Result<(), Refused> {
    let (is_response, code, answers) = (header[2] & 0x80 != 0, header[3] & 0xf, [header[6], header[7]]);
    let found = match code {
        _ if !is_response => "a query".to_owned(),
        0 if answers != [0, 0] => return Ok(()),
        0 => "none".to_owned(),
        2 => "SERVFAIL".to_owned(),
        3 => "NXDOMAIN".to_owned(),
        5 => "REFUSED".to_owned(),
        code => format!("error code {code}"),
    };
    Err(Refused::new("the response", format!("expected an address, found {found}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_valid_domain_is_read() {
        let of = |zone: &str| {
            let corefile = format!(".:53 {{\n    errors\n    kubernetes {zone} in-addr.arpa ip6.arpa {{\n");
            cluster_domain(&json!({"data": {"Corefile": corefile}})).map(str::to_owned)
        };
        assert_eq!(of("edge.example.").as_deref(), Some("edge.example"));
        assert_eq!([of("a..b"), of("$(x)"), of(&"a".repeat(64))], [None, None, None]);
    }

    #[test]
    fn a_response_needs_an_answer() {
        let of = |flags, code, answers| check_answered(&[0, 1, flags, code, 0, 1, 0, answers, 0, 0, 0, 0]);
        assert!(of(0x85, 0, 1).is_ok() && of(0x85, 0, 0).is_err() && of(0x01, 0, 1).is_err());
        assert!(of(0x85, 3, 0).unwrap_err().to_string().ends_with("expected an address, found NXDOMAIN"));
    }
}
