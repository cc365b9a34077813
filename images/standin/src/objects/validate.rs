//! Refuses the objects that the stand-in itself could not handle. It does not know Kubernetes' schemas, so it stores
//! many objects that a real API server refuses.

use serde_json::Value;

use crate::object_fields;
use crate::objects::error::ApiError;
use crate::objects::kinds::Kind;

/// The maps that the stand-in writes to, in objects of all kinds.
const MAPS: &[&str] = &["/metadata", "/metadata/labels", "/metadata/annotations"];
/// Those that it writes to only in objects of built-in kinds.
const BUILT_IN_MAPS: &[&str] = &["/spec", "/status", "/data"];

/// Refuses an object that has another value in place of a map that the stand-in writes to.
pub(crate) fn maps(kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let built_in = if kind.custom { &[] } else { BUILT_IN_MAPS };
    for pointer in MAPS.iter().chain(built_in) {
        if object.pointer(pointer).is_some_and(|value| !value.is_object() && !value.is_null()) {
            let why = format!("{}: must be a map", pointer[1..].replace('/', "."));
            return Err(ApiError::invalid(kind, object_fields::name(object), &why));
        }
    }
    Ok(())
}

/// Refuses a name that cannot be the last part of a URL or of a key in etcd.
pub(crate) fn name(kind: &Kind, name: &str) -> Result<(), ApiError> {
    if matches!(name, "" | "." | "..") || name.contains(['/', '%']) {
        return Err(ApiError::invalid(
            kind,
            name,
            "metadata.name: must not be empty, '.' or '..', or contain '/' or '%'",
        ));
    }
    Ok(())
}

/// A DNS subdomain, as Kubernetes demands of the names of nodes.
pub(crate) fn valid_name(name: &str) -> bool {
    let word = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    name.len() <= 253
        && name.split('.').all(|label| {
            label.bytes().all(|b| word(b) || b == b'-')
                && label.bytes().next().is_some_and(word)
                && label.bytes().last().is_some_and(word)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_subdomains() {
        assert!(valid_name("server-1.lab"));
        for wrong in ["Server", "", "a/b", "-a", "a-", "a..b", "a_b"] {
            assert!(!valid_name(wrong), "{wrong}");
        }
    }
}
