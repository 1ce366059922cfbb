//! The API's TLS certificate, reloaded from its files. Renewal tools can replace the files without
//! notifying or restarting the daemon.

use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::time::SystemTime;

use aegis_updates_host_os::files::read_pem;
use aegis_updates_raft::pki;
use anyhow::{Context as _, anyhow};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

/// A certificate and private key that can be reloaded while the listener is running.
#[derive(Debug)]
pub struct Certificate {
    certificate: PathBuf,
    key: PathBuf,
    current: RwLock<LoadedPair>,
}

#[derive(Debug, Clone)]
struct LoadedPair {
    chain: Vec<CertificateDer<'static>>,
    certified_key: Arc<CertifiedKey>,
    expires: Option<SystemTime>,
}

impl Certificate {
    /// Loads the certificate and key. The error names the file at fault. Blocks on file I/O.
    pub fn read(certificate: &Path, key: &Path) -> anyhow::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            current: RwLock::new(LoadedPair::load(certificate, key)?),
            certificate: certificate.to_owned(),
            key: key.to_owned(),
        }))
    }

    /// Reloads both files, and returns true if the certificate changed. On error, for example if
    /// only one of the files has been replaced so far, the current pair stays in use. Blocks on
    /// file I/O.
    pub(crate) fn refresh(&self) -> anyhow::Result<bool> {
        let reloaded = LoadedPair::load(&self.certificate, &self.key)?;
        let mut active_pair = self.current.write().map_err(|error| anyhow!("{error}"))?;
        let is_new = active_pair.chain != reloaded.chain;
        *active_pair = reloaded;
        Ok(is_new)
    }

    /// Returns the earliest expiry time in the chain that is being served.
    pub(crate) fn expiry(&self) -> Option<SystemTime> {
        self.current.read().ok()?.expires
    }

    /// Returns a TLS acceptor that uses the most recently loaded certificate for each handshake.
    pub fn acceptor(self: &Arc<Self>) -> anyhow::Result<TlsAcceptor> {
        let mut config =
            ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_cert_resolver(self.clone());
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

impl LoadedPair {
    fn load(certificate: &Path, key: &Path) -> anyhow::Result<Self> {
        let name = |path: &Path| path.display().to_string();
        let read = |path: &Path| read_pem(path).with_context(|| name(path));
        let pem = read(certificate)?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let chain = chain.with_context(|| name(certificate))?;
        let private_key = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes());
        let private_key = private_key.with_context(|| name(key))?;
        let certified_key =
            CertifiedKey::from_der(chain.clone(), private_key, &aws_lc_rs::default_provider())
                .with_context(|| format!("{} and {}", name(certificate), name(key)))?;
        Ok(Self {
            chain,
            certified_key: Arc::new(certified_key),
            expires: pki::earliest_expiry(&pem),
        })
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current
            .read()
            .ok()
            .map(|pair| pair.certified_key.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Writes a new certificate and key with an external tool, one file after the other, as a
    /// renewal does.
    fn write_new_pair(certificate: &Path, key: &Path) {
        let output = Command::new("openssl")
            .args([
                "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=x", "-out",
            ])
            .arg(certificate)
            .arg("-keyout")
            .arg(key)
            .output();
        assert!(output.unwrap().status.success());
    }

    #[test]
    fn refresh_loads_renewed_pair_and_rejects_mismatched_files() {
        let directory = tempfile::tempdir().unwrap();
        let path_of = |name: &str| directory.path().join(name);
        write_new_pair(&path_of("pem"), &path_of("key"));
        write_new_pair(&path_of("new.pem"), &path_of("new.key"));
        let served = Certificate::read(&path_of("pem"), &path_of("key")).unwrap();
        let current_chain = || served.current.read().unwrap().chain.clone();
        let before = current_chain();
        assert!(!served.refresh().unwrap());
        // Only the certificate is replaced, so it does not match the key.
        std::fs::rename(path_of("new.pem"), path_of("pem")).unwrap();
        let file_error = served.refresh().unwrap_err().to_string();
        assert!(file_error.contains("key"), "{file_error}");
        assert_eq!(current_chain(), before);
        // Once the key is replaced too, the new pair is loaded.
        std::fs::rename(path_of("new.key"), path_of("key")).unwrap();
        assert!(served.refresh().unwrap());
        assert_ne!(current_chain(), before);
    }
}
