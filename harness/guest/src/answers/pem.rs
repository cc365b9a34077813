//! Certificates and keys in PEM, as files and kubeconfigs hold them.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Tag, Tagged as _};
use jiff::Timestamp;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::refused::Refused;

/// Maximum size of a PEM text. k3s's largest is below 3 KiB.
pub const PEM_MAX_BYTES: usize = 32 * 1024;
/// Maximum number of certificates in one text: a leaf and its CAs.
const CERTIFICATES_MAX: usize = 8;

/// The identity of a cluster's TLS client: its trusted CAs, its certificate and its key. `Debug` does not show the key.
pub struct Identity {
    /// The CAs, one of which must have signed a server's certificate.
    pub roots: RootCertStore,
    /// The client's certificate, with any CA certificates from the same text.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity")
            .field("roots", &self.roots.len())
            .field("chain", &self.chain.len())
            .finish_non_exhaustive()
    }
}

/// A PEM text and its name in messages.
#[derive(Clone, Copy)]
pub struct Pem<'a> {
    /// The name of the field that holds it.
    pub field: &'a str,
    pub text: &'a [u8],
}

impl Identity {
    /// Reads the CA certificates, the client's certificates and the client's key.
    ///
    /// # Errors
    /// Names the text that lacks the expected certificates or key.
    pub fn read(authorities: Pem<'_>, chain: Pem<'_>, key: Pem<'_>) -> Result<Self, Refused> {
        let mut roots = RootCertStore::empty();
        for certificate in authorities.certificates()? {
            roots.add(certificate).map_err(|e| authorities.refused(format!("invalid CA certificate: {e}")))?;
        }
        Ok(Self { roots, chain: chain.certificates()?, key: key.private_key()? })
    }
}

impl Pem<'_> {
    /// The certificates in it, at least one.
    ///
    /// # Errors
    /// The text is too long, is not PEM, or has no certificate or too many.
    pub fn certificates(self) -> Result<Vec<CertificateDer<'static>>, Refused> {
        self.check_size()?;
        let found = CertificateDer::pem_slice_iter(self.text)
            .take(CERTIFICATES_MAX + 1)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| self.refused("invalid PEM"))?;
        match found.len() {
            0 => Err(self.refused("no certificate found")),
            n if n > CERTIFICATES_MAX => Err(self.refused(format!("more than {CERTIFICATES_MAX} certificates"))),
            _ => Ok(found),
        }
    }

    /// The first private key in it.
    fn private_key(self) -> Result<PrivateKeyDer<'static>, Refused> {
        self.check_size()?;
        // The parser's error is left out: it could contain parts of the key.
        PrivateKeyDer::from_pem_slice(self.text).map_err(|_| self.refused("no PEM private key found"))
    }

    fn check_size(self) -> Result<(), Refused> {
        match self.text.len() {
            n if n > PEM_MAX_BYTES => Err(self.refused(format!("too large ({n} bytes, the limit is {PEM_MAX_BYTES})"))),
            _ => Ok(()),
        }
    }

    fn refused(self, why: impl Into<String>) -> Refused {
        Refused::new(self.field, why)
    }
}

/// When a certificate expires (RFC 5280, 4.1); `None` if it is malformed.
pub(crate) fn not_after(certificate: &[u8]) -> Option<Timestamp> {
    let fields: Vec<AnyRef<'_>> = Vec::<AnyRef<'_>>::from_der(certificate).ok()?.first()?.decode_as().ok()?;
    // The signature's algorithm and the issuer come before the validity.
    let validity = fields.iter().filter(|field| field.tag() == Tag::Sequence).nth(2)?;
    let time = *validity.decode_as::<Vec<AnyRef<'_>>>().ok()?.get(1)?;
    let since_epoch = match time.tag() {
        Tag::UtcTime => time.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Timestamp::UNIX_EPOCH.checked_add(since_epoch).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answers::testing::Pki;

    #[test]
    fn the_expiry_is_read_in_both_forms_of_time() {
        // From 2050 on, years have four digits.
        for year in [2027, 2051] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 3, 4);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(not_after(certificate.der()).unwrap().to_string(), format!("{year}-03-04T00:00:00Z"));
            assert_eq!(not_after(&certificate.der()[..60]), None);
        }
    }

    #[test]
    fn errors_name_the_offending_text() {
        let pki = Pki::new();
        let (ca, leaf, key) = (pki.ca_pem.as_str(), pki.leaf_pem.as_str(), pki.key_pem.as_str());
        let nine = leaf.repeat(9);
        let long = "#".repeat(PEM_MAX_BYTES + 1);
        let wrapped = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let broken = "-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----\n";
        for (texts, expected) in [
            (["", leaf, key], "ca: no certificate found"),
            ([wrapped, leaf, key], "ca: invalid CA certificate: "),
            ([broken, leaf, key], "ca: invalid PEM"),
            ([&long, leaf, key], "ca: too large (32769 bytes, the limit is 32768)"),
            ([ca, key, key], "chain: no certificate found"),
            ([ca, &nine, key], "chain: more than 8 certificates"),
            ([ca, leaf, leaf], "key: no PEM private key found"),
            ([ca, leaf, "BEGIN"], "key: no PEM private key found"),
        ] {
            let [a, b, c] = texts.map(str::as_bytes);
            let read = Identity::read(
                Pem { field: "ca", text: a },
                Pem { field: "chain", text: b },
                Pem { field: "key", text: c },
            );
            let refused = read.unwrap_err().to_string();
            assert!(refused.starts_with(expected), "{refused}");
        }
    }

    #[test]
    fn the_key_is_in_no_output() {
        let pki = Pki::new();
        let shown = format!("{:?}", pki.identity());
        assert_eq!(shown, "Identity { roots: 1, chain: 1, .. }");
    }
}
