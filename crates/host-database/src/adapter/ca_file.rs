//! Follows `database.ca_file`, which has the certificates to trust for the database.
//!
//! The daemon stores the content that last worked. Days can pass between a renewal and the
//! database's restart, and the helper or a restarted daemon must still reach the database then.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use aegis_updates_host_os::{MutexExt as _, files, run_blocking};
use aegis_updates_http_client::{
    TlsTrust, TrustSource, TrustedCertificates, is_invalid_certificate, root_cause,
};
use pem::{EncodeConfig, LineEnding, Pem, encode_config};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::reloaded::Reloaded;
use super::{Error, request};

#[derive(Debug, Clone)]
pub(super) struct CaFile {
    path: PathBuf,
    /// Where the content that last worked is stored.
    copy: Option<PathBuf>,
    pem: Arc<Mutex<Reloaded<String>>>,
}

/// The server that a client connects to. A peer may have its new certificate before the local
/// database does, so it confirms nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    Local,
    Peer,
}

#[derive(Debug)]
struct Source(CaFile, Server);

impl CaFile {
    /// Fails if neither file is usable. Blocking.
    pub(crate) fn open(path: PathBuf, copy: Option<PathBuf>) -> Result<Self, Error> {
        let stored = copy.as_deref().and_then(|copy| read(copy).ok());
        let mut pem = Reloaded::new(stored.map_or_else(|| read(&path), Ok)?);
        pem.follow(path.clone(), read);
        pem.refresh();
        let pem = Arc::new(Mutex::new(pem));
        Ok(Self { path, copy, pem })
    }

    pub(crate) fn trust(&self, server: Server, tls_name: Option<&str>) -> Result<TlsTrust, Error> {
        TrustedCertificates::from_source(Box::new(Source(self.clone(), server)), tls_name)
            .map(TlsTrust::Custom)
            .map_err(|error| Error::BadSetting {
                setting: "tls_name",
                why: format!("is not usable: {error}"),
            })
    }

    /// Stores the content that last worked, unless the copy has it already.
    pub(crate) async fn store(&self) -> Result<(), files::Error> {
        let Some(copy) = self.copy.clone() else {
            return Ok(());
        };
        let pem = self.pem.locked().working().clone().into_bytes();
        run_blocking(move || match files::read_if_present(&copy)? {
            Some(stored) if stored == pem => Ok(()),
            _ => files::write_durably(&copy, &pem, 0o600),
        })
        .await
    }

    /// Describes the error for an operator, if this file is what made the request fail.
    pub(crate) fn explain(&self, error: &Error) -> Option<String> {
        let Error::NoResponse { source, .. } = error else {
            return None;
        };
        is_invalid_certificate(source).then(|| {
            format!(
                "the daemon does not trust the database's certificate ({}). Add that certificate or its CA to {}",
                root_cause(source),
                self.path.display()
            )
        })
    }
}

impl TrustSource for Source {
    fn candidates(&self) -> Vec<String> {
        self.0.pem.locked().candidates()
    }

    fn confirm(&self, pem: String) {
        if self.1 == Server::Local {
            self.0.pem.locked().confirm(pem);
        }
    }
}

/// Returns only the certificates, because the server's own file may also hold its private key.
fn read(path: &Path) -> Result<String, Error> {
    request::load_pem("ca_file", path, |pem| {
        TrustedCertificates::from_pem(pem, None)?;
        let certificates = CertificateDer::pem_slice_iter(pem).flatten();
        let blocks = certificates.map(|der| Pem::new("CERTIFICATE", &*der));
        let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        Ok(blocks.map(|it| encode_config(&it, config)).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certificates_are_read_from_concatenated_files() {
        let block =
            |label, body| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
        let [first, second] = ["AAAA", "BBBB"].map(|body| block("CERTIFICATE", body));
        let key = block("PRIVATE KEY", "CCCC");
        let text = format!("\u{feff}{first}{key}\u{feff}{second}").replace('\n', "\r\n");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        assert_eq!(read(file.path()).unwrap(), first + &second);
    }
}
