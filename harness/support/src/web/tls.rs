//! Checks the certificates of servers, and says in plain words why a TLS handshake has failed.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::text::causes;

/// A failed TLS handshake that the user can do something about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TlsFailure {
    #[error("the server does not use TLS")]
    NotTls,
    #[error("the server's certificate is signed by an unknown authority")]
    UnknownAuthority,
    #[error("the server's certificate is not valid for this host name")]
    WrongName,
    #[error("the server's certificate has expired, or is not valid yet")]
    Expired,
}

impl TlsFailure {
    /// Finds such a failure among the causes of an error.
    #[must_use]
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let error = causes(error).find_map(|mut cause| {
            // The `source` of an `io::Error` skips the error that it wraps.
            while let Some(inner) = cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
                cause = inner;
            }
            cause.downcast_ref::<Error>()
        })?;
        use CertificateError as C;
        match error {
            Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => Some(Self::NotTls),
            // The signature is bad if a trusted authority has the same name as the certificate's issuer.
            Error::InvalidCertificate(C::UnknownIssuer | C::BadSignature) => Some(Self::UnknownAuthority),
            Error::InvalidCertificate(C::NotValidForName | C::NotValidForNameContext { .. }) => Some(Self::WrongName),
            Error::InvalidCertificate(
                C::Expired | C::ExpiredContext { .. } | C::NotValidYet | C::NotValidYetContext { .. },
            ) => Some(Self::Expired),
            _ => None,
        }
    }
}

/// Verifies a server as rustls does, but also accepts a trusted authority's own certificate, as Go and OpenSSL do. That
/// is the kind of certificate that `openssl req -x509` makes.
#[derive(Debug)]
pub(super) struct Verifier {
    usual: Arc<WebPkiServerVerifier>,
    authorities: Vec<CertificateDer<'static>>,
}

impl Verifier {
    /// `None` if none of the authorities is usable.
    pub(super) fn new(authorities: Vec<CertificateDer<'static>>, provider: &Arc<CryptoProvider>) -> Option<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider)).build().ok()?;
        Some(Self { usual, authorities })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.usual.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            // webpki has checked the certificate's dates before it gets to this error. A test makes sure of that.
            Err(Error::InvalidCertificate(CertificateError::Other(other)))
                if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                if !self.authorities.iter().any(|trusted| **trusted == **certificate) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A self-signed certificate of an authority for `registry.example`, valid until the start of this year.
    fn self_signed(until: i32) -> CertificateDer<'static> {
        let mut parameters = rcgen::CertificateParams::new(["registry.example".to_owned()]).unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        parameters.not_after = rcgen::date_time_ymd(until, 1, 1);
        parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn a_self_signed_certificate_needs_trust_its_name_and_its_dates() {
        let (trusted, expired, unknown) = (self_signed(2999), self_signed(2001), self_signed(2999));
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Verifier::new(vec![trusted.clone(), expired.clone()], &provider).unwrap();
        let verify = |certificate, name: &str| {
            let verified =
                verifier.verify_server_cert(certificate, &[], &name.try_into().unwrap(), &[], UnixTime::now());
            verified.map(drop).map_err(|error| TlsFailure::of(&std::io::Error::other(error)))
        };
        assert_eq!(verify(&trusted, "registry.example"), Ok(()));
        assert_eq!(verify(&trusted, "other.example"), Err(Some(TlsFailure::WrongName)));
        assert_eq!(verify(&expired, "registry.example"), Err(Some(TlsFailure::Expired)));
        assert_eq!(verify(&unknown, "registry.example"), Err(Some(TlsFailure::UnknownAuthority)));
    }
}
