//! Throwaway certificates for a server on 127.0.0.1.

use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;

use crate::Setup;

/// A certificate authority.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// Creates one, and writes its certificate to `file`.
    pub fn new(file: &Path) -> Self {
        let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
        std::fs::write(file, issuer.pem()).unwrap();
        Self(issuer)
    }

    /// A server with a certificate from this authority.
    pub fn server(&self) -> Setup {
        let (certificate, key) = self.issue("127.0.0.1");
        setup(certificate.der(), &key, WebPkiClientVerifier::no_client_auth())
    }

    /// A server with the authority's own certificate, as `openssl req -x509` makes one.
    pub fn self_signed_server(&self) -> Setup {
        setup(self.0.der(), self.0.key(), WebPkiClientVerifier::no_client_auth())
    }

    /// A server that wants a certificate from its clients. Writes one to `client.pem` and `client.key` in `folder`.
    pub fn mutual_server(&self, folder: &Path) -> Setup {
        let [(server, server_key), (client, client_key)] = ["127.0.0.1", "client"].map(|name| self.issue(name));
        std::fs::write(folder.join("client.pem"), client.pem()).unwrap();
        std::fs::write(folder.join("client.key"), client_key.serialize_pem()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        setup(server.der(), &server_key, WebPkiClientVerifier::builder(Arc::new(roots)).build().unwrap())
    }

    fn issue(&self, name: &str) -> (Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        (CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &self.0).unwrap(), key)
    }
}

fn setup(certificate: &CertificateDer<'static>, key: &KeyPair, clients: Arc<dyn ClientCertVerifier>) -> Setup {
    let config = rustls::ServerConfig::builder().with_client_cert_verifier(clients);
    let config = config.with_single_cert(vec![certificate.clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    Setup { tls: Some(Arc::new(config.unwrap())), resets: 0 }
}
