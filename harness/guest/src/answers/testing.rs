//! Certificates, for tests.

#![allow(missing_docs, clippy::new_without_default, clippy::unwrap_used, reason = "only tests see it")]

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use super::pem::{Identity, Pem};

/// A CA, and one leaf that is valid both for a server on 127.0.0.1 and for a client, like etcd's peer certificates.
pub struct Pki {
    pub ca_pem: String,
    pub leaf_pem: String,
    pub key_pem: String,
}

impl Pki {
    pub fn new() -> Pki {
        let ca_key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = params.self_signed(&ca_key).unwrap();
        let issuer = Issuer::new(params, ca_key);
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        Pki { ca_pem: ca.pem(), leaf_pem: leaf.pem(), key_pem: key.serialize_pem() }
    }

    pub fn identity(&self) -> Identity {
        Identity::read(
            Pem { field: "ca", text: self.ca_pem.as_bytes() },
            Pem { field: "chain", text: self.leaf_pem.as_bytes() },
            Pem { field: "key", text: self.key_pem.as_bytes() },
        )
        .unwrap()
    }

    /// A kubeconfig as k3s writes it.
    pub fn kubeconfig(&self) -> String {
        use base64::Engine as _;
        let data = |pem: &str| base64::engine::general_purpose::STANDARD.encode(pem);
        format!(
            "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {}\n    server: https://127.0.0.1:6443\n  name: default\n\
             contexts:\n- context:\n    cluster: default\n    user: default\n  name: default\ncurrent-context: default\nkind: Config\npreferences: {{}}\n\
             users:\n- name: default\n  user:\n    client-certificate-data: {}\n    client-key-data: {}\n",
            data(&self.ca_pem),
            data(&self.leaf_pem),
            data(&self.key_pem)
        )
    }
}
