//! Reads the subject of an X.509 certificate (RFC 5280, 4.1).

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Decode as _, Tag, Tagged as _};

/// Common name and organisations of a subject.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Subject {
    pub(crate) cn: String,
    pub(crate) orgs: Vec<String>,
}

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const ORGANISATION: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.10");

/// The elements of a sequence.
type Sequence<'a> = Vec<AnyRef<'a>>;

/// The subject of a certificate in DER; `None` if it is malformed.
pub(crate) fn subject(certificate: &[u8]) -> Option<Subject> {
    let fields: Sequence<'_> = Sequence::from_der(certificate).ok()?.first()?.decode_as().ok()?;
    // The signature's algorithm, the issuer and the validity come before the subject.
    let names: Sequence<'_> = fields.iter().filter(|field| field.tag() == Tag::Sequence).nth(3)?.decode_as().ok()?;
    let mut subject = Subject::default();
    for name in names {
        // Each name is a set of one attribute.
        let [kind, value] = Sequence::from_der(name.value()).ok()?[..] else { return None };
        let value = std::str::from_utf8(value.value()).ok()?.to_owned();
        match kind.decode_as::<ObjectIdentifier>().ok()? {
            COMMON_NAME => subject.cn = value,
            ORGANISATION => subject.orgs.push(value),
            _ => {}
        }
    }
    Some(subject)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_subject_rcgen_wrote() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, "system:node:n1");
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
        let key = rcgen::KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap();
        let got = subject(cert.der()).unwrap();
        assert_eq!(got, Subject { cn: "system:node:n1".into(), orgs: vec!["system:nodes".into()] });
        assert_eq!(subject(&cert.der()[..40]), None);
        assert_eq!(subject(b""), None);
    }
}
