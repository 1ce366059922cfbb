//! Certificate inspection: which CA signed a certificate, and when it is valid. Connections are
//! authenticated separately, in `network::tls`.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::extensions::GeneralName;

use super::{Authority, Credentials, Error, failed, fingerprint};

impl Credentials {
    /// Returns the fingerprint of the trusted CA that signed this member's certificate, if there is
    /// one. If several have the same name and key, returns the first.
    pub fn issuer(&self) -> Option<[u8; 32]> {
        // Verify as of the certificate's last valid moment, so that the current time does not
        // matter.
        let expires_at = expiry(&self.certificate_pem)?;
        let authorities = certificates(&self.authority_pem);
        let is_issuer =
            |authority: &&String| is_signed_by(&self.certificate_pem, authority, expires_at);
        fingerprint(authorities.iter().find(is_issuer)?).ok()
    }

    /// Replaces this member's certificate with one that the trusted CA `issuer` signed.
    ///
    /// A CA that was renewed with the same name and key verifies the same certificates as its
    /// predecessor. Only their order shows which is the issuer, so the issuer moves to the front.
    pub fn replace_certificate(&mut self, certificate_pem: String, issuer: [u8; 32]) {
        self.certificate_pem = certificate_pem;
        if self.issuer() != Some(issuer) {
            let mut authorities = certificates(&self.authority_pem);
            authorities.sort_by_key(|pem| fingerprint(pem) != Ok(issuer));
            self.authority_pem = authorities.concat();
        }
    }

    pub fn trusts(&self, authority: &Authority) -> bool {
        let ca_fingerprint = fingerprint(&authority.certificate_pem);
        ca_fingerprint.is_ok_and(|ca_fingerprint| self.trusted(ca_fingerprint).is_some())
    }

    /// Returns the PEM certificate of the trusted CA with this fingerprint.
    pub fn trusted(&self, authority: [u8; 32]) -> Option<String> {
        let mut authorities = certificates(&self.authority_pem).into_iter();
        authorities.find(|pem| fingerprint(pem) == Ok(authority))
    }
}

impl Authority {
    /// Returns whether `bundle` contains this CA's certificate, in any PEM layout.
    pub fn is_in(&self, bundle: &str) -> bool {
        let own = fingerprint(&self.certificate_pem);
        own.is_ok() && certificates(bundle).iter().any(|it| fingerprint(it) == own)
    }
}

/// Returns whether the CA signed the certificate and the certificate is valid at `at`. This is the
/// check that TLS would make at that time.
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

/// Returns whether `at` is within the certificate's validity period.
pub fn is_valid_at(certificate_pem: &str, at: SystemTime) -> bool {
    validity(certificate_pem).is_ok_and(|(since, until)| since <= at && at < until)
}

/// Returns the start and end of the first certificate's validity period.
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

/// Returns the first certificate's expiry time, or `None` if it cannot be parsed.
pub fn expiry(certificate_pem: &str) -> Option<SystemTime> {
    validity(certificate_pem).ok().map(|(_, until)| until)
}

/// Returns the earliest expiry time of the certificates in a chain or a list of CAs.
pub fn earliest_expiry(pem: &str) -> Option<SystemTime> {
    certificates(pem)
        .iter()
        .filter_map(|block| expiry(block))
        .min()
}

/// Returns whether the certificate lists this DNS name or IP address.
pub fn names_host(certificate_pem: &str, host: &str) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(certificate_pem.as_bytes()) else {
        return false;
    };
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(&der) else {
        return false;
    };
    let Ok(Some(names)) = certificate.subject_alternative_name() else {
        return false;
    };
    let mut names = names.value.general_names.iter();
    names.any(|name| match (name, host.parse::<IpAddr>()) {
        (GeneralName::DNSName(name), Err(_)) => *name == host,
        (GeneralName::IPAddress(bytes), Ok(IpAddr::V4(ip))) => **bytes == ip.octets(),
        (GeneralName::IPAddress(bytes), Ok(IpAddr::V6(ip))) => **bytes == ip.octets(),
        _ => false,
    })
}

/// Returns each certificate in `pem` as a PEM block of its own. Skips other and malformed blocks.
pub(super) fn certificates(pem: &str) -> Vec<String> {
    let blocks = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    blocks.map(|der| encode_pem("CERTIFICATE", &der)).collect()
}

/// Encodes a PEM block in the layout that rcgen and OpenSSL write.
pub(super) fn encode_pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}
