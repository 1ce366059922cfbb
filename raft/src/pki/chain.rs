//! Which CA signed what, and when it counts. Nobody is admitted by it.

use std::time::{Duration, SystemTime};

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};

use super::{Authority, Credentials, Error, failed, fingerprint};

const BLOCK_BEGINS: &str = "-----BEGIN ";
const BLOCK_ENDS: &str = "-----END ";

impl Credentials {
    /// SHA-256 of the CA that signed this member's certificate, if it is one of those that it trusts.
    pub fn issuer(&self) -> Option<[u8; 32]> {
        let until = expiry(&self.certificate_pem)?;
        let authorities = blocks(&self.authority_pem);
        let signed = |authority: &&String| is_signed_by(&self.certificate_pem, authority, until);
        fingerprint(authorities.iter().find(signed)?).ok()
    }

    pub fn trusts(&self, authority: &Authority) -> bool {
        let known = fingerprint(&authority.certificate_pem);
        known.is_ok_and(|known| self.trusted(known).is_some())
    }

    /// The certificate of this CA, if it is trusted.
    pub fn trusted(&self, authority: [u8; 32]) -> Option<String> {
        let mut authorities = blocks(&self.authority_pem).into_iter();
        authorities.find(|known| fingerprint(known) == Ok(authority))
    }
}

/// True when that CA signed the certificate, which is valid at `at`: what TLS will make of it then.
pub fn is_signed_by(certificate_pem: &str, authority_pem: &str, at: SystemTime) -> bool {
    let check = || {
        let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes()).ok()?;
        let authority = CertificateDer::from_pem_slice(authority_pem.as_bytes()).ok()?;
        let certificate = ParsedCertificate::try_from(&certificate).ok()?;
        let mut roots = RootCertStore::empty();
        roots.add(authority).ok()?;
        let at = UnixTime::since_unix_epoch(at.duration_since(SystemTime::UNIX_EPOCH).ok()?);
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        let all = algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], at, all).ok()
    };
    check().is_some()
}

/// Whether the certificate counts at `at`.
pub fn is_valid_at(certificate_pem: &str, at: SystemTime) -> bool {
    validity(certificate_pem).is_ok_and(|(since, until)| since <= at && at < until)
}

/// From when and until when the first certificate counts.
pub(super) fn validity(certificate_pem: &str) -> Result<(SystemTime, SystemTime), Error> {
    let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
        .map_err(failed("parse the certificate"))?;
    let (_, certificate) =
        x509_parser::parse_x509_certificate(&der).map_err(failed("parse the certificate"))?;
    let time = |seconds: i64| {
        SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
    };
    let validity = certificate.validity();
    Ok((
        time(validity.not_before.timestamp()),
        time(validity.not_after.timestamp()),
    ))
}

/// Until when the first certificate counts; `None`: it cannot be read.
pub fn expiry(certificate_pem: &str) -> Option<SystemTime> {
    validity(certificate_pem).ok().map(|(_, until)| until)
}

/// PEM blocks one by one, without what stands around them.
pub(super) fn blocks(pem: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut block = String::new();
    for line in pem.lines().map(str::trim_end) {
        if line.starts_with(BLOCK_BEGINS) {
            block.clear();
        }
        block.push_str(line);
        block.push('\n');
        if line.starts_with(BLOCK_ENDS) {
            blocks.push(std::mem::take(&mut block));
        }
    }
    blocks
}
