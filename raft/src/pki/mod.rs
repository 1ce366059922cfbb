//! The cluster's certificate authority (CA) and the member certificates that it issues.
//!
//! A member certificate names one cluster and one member ID. A host generates its key and a signing
//! `Request`, and an `Authority` issues the certificate. The key, the certificate and the trusted
//! CAs form the member's `Credentials`.
//!
//! Private keys are stored in local files only. They never enter the Raft log.

mod chain;
mod files;
mod identity;
mod signing;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData,
    SanType, SignatureAlgorithm, SigningKey,
};
use rustls_pki_types::pem::{PemObject, SectionKind};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

pub use self::chain::{earliest_expiry, expiry, is_signed_by, is_valid_at, names_host};
pub(crate) use self::identity::{CertIdentity, keys_match, parse_identity};

/// Ten years. A cluster outlives the team that created it, so rotating the CA should be a
/// deliberate step that no expiry date forces.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Certificates are backdated by at least this much, to tolerate clock skew between hosts.
const CLOCK_SKEW_ALLOWANCE: Duration = Duration::from_secs(86_400);
/// A new CA is valid from 1 January 2025, so that its certificates remain valid after a fast clock
/// is corrected.
const AUTHORITY_START: Duration = Duration::from_secs(1_735_689_600);
/// The time that an operator has to replace an expired CA. See `Authority::reissue`.
const GRACE_PERIOD: Duration = Duration::from_secs(7 * 86_400);

/// The certificates of the CAs that this host trusts.
const AUTHORITY_CERTIFICATE: &str = "ca.pem";
/// The certificate and private key of each CA whose key this host holds.
const AUTHORITY_KEYS: &str = "ca.key";
const MEMBER_CERTIFICATE: &str = "member.pem";
const MEMBER_KEY: &str = "member.key";

/// A CA certificate with its private key. Every voter holds it, so that losing one voter does not
/// lose the CA. It is never stored in the Raft log or in a Raft snapshot.
#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// A member's certificate and key, and the CAs that it trusts.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The trusted CA certificate. During a CA rotation, several are concatenated.
    pub authority_pem: String,
    pub certificate_pem: String,
    pub key_pem: String,
}

/// A certificate signing request and its private key. The key never leaves the host.
#[derive(Clone)]
pub struct Request {
    pub csr_pem: String,
    pub key_pem: String,
}

/// Members verify each other's signatures with this algorithm, so the default of `rcgen` must not
/// choose it.
const KEY_ALGORITHM: &SignatureAlgorithm = &PKCS_ECDSA_P256_SHA256;

/// A failure to create, read or write a certificate or key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl Authority {
    /// Creates a CA for `cluster`, with an ECDSA P-256 key and a lifetime of ten years.
    pub fn create(cluster: &str, now: SystemTime) -> Result<Self, Error> {
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(failed("generate the CA key"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(
            DnType::CommonName,
            format!("aegis-updates cluster {cluster}"),
        );
        // A path length of 0: the CA may sign member certificates, but no intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let since = SystemTime::UNIX_EPOCH + AUTHORITY_START;
        params.not_before = since.min(now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = (now + AUTHORITY_LIFETIME).into();
        let certificate = params
            .self_signed(&key)
            .map_err(failed("sign the CA certificate"))?;
        Ok(Self {
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        })
    }

    /// Imports an existing CA, whose key every voter will then hold. Fails unless a test
    /// certificate issued by it verifies at `now`.
    pub fn import(certificate_pem: &str, key_pem: &str, now: SystemTime) -> Result<Self, Error> {
        let key = signing::parse_key(key_pem)?;
        // One file may hold both the certificate and the key.
        let blocks = chain::certificates(certificate_pem);
        let [certificate_pem] = blocks.as_slice() else {
            let block_count = blocks.len();
            return Err(Error(format!(
                "expected exactly one PEM block with the CA certificate, found {block_count}"
            )));
        };
        let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(failed("parse the CA certificate"))?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der)
            .map_err(failed("parse the CA certificate"))?;
        if !certificate.is_ca() {
            return Err(Error("the certificate is not a CA certificate".to_owned()));
        }
        if certificate.public_key().raw != key.subject_public_key_info() {
            return Err(Error(
                "the key does not match the CA certificate".to_owned(),
            ));
        }
        if expiry(certificate_pem).is_some_and(|until| until <= now) {
            let until = certificate.validity().not_after;
            return Err(Error(format!("the CA certificate expired on {until}")));
        }
        let imported = Self {
            certificate_pem: certificate_pem.clone(),
            key_pem: key.serialize_pem(),
        };
        // Issue a test certificate, with an arbitrary cluster name and member ID.
        let request = Request::create()?;
        let test_certificate = imported.issue(&request.csr_pem, "given", 1, &[], now)?;
        if !is_signed_by(&test_certificate, certificate_pem, now)
            || !is_valid_at(certificate_pem, now)
        {
            let reason = "certificates signed by this CA fail verification; check that it is currently valid";
            return Err(Error(reason.to_owned()));
        }
        Ok(imported)
    }

    /// Issues a certificate for `member` of `cluster`. Only the public key is taken from `csr_pem`;
    /// the CA sets all other fields. `hosts` are the member's DNS names and IP addresses.
    pub fn issue(
        &self,
        csr_pem: &str,
        cluster: &str,
        member: u64,
        hosts: &[String],
        now: SystemTime,
    ) -> Result<String, Error> {
        // Expire together with the CA. Access is revoked by removing the member, whose ID is never
        // reused. An earlier expiry would only take the cluster down.
        let (_, until) = chain::validity(&self.certificate_pem)?;
        self.sign(csr_pem, subject(cluster, member, hosts)?, now, until)
    }

    /// Issues the replacement for an expired certificate. It is valid for at least seven days, even
    /// if this CA has expired.
    ///
    /// Replacing the CA needs a quorum, and a quorum needs valid certificates. Members accept this
    /// one because they trust the CA's key, and check only the dates of a member's certificate.
    pub fn reissue(
        &self,
        csr_pem: &str,
        cluster: &str,
        member: u64,
        hosts: &[String],
        now: SystemTime,
    ) -> Result<String, Error> {
        let (_, until) = chain::validity(&self.certificate_pem)?;
        let until = until.max(now + GRACE_PERIOD);
        self.sign(csr_pem, subject(cluster, member, hosts)?, now, until)
    }

    fn sign(
        &self,
        csr_pem: &str,
        mut params: CertificateParams,
        now: SystemTime,
        until: SystemTime,
    ) -> Result<String, Error> {
        let request = CertificateSigningRequestParams::from_pem(csr_pem)
            .map_err(failed("parse the signing request"))?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        // Start no later than the CA certificate. A host whose clock accepts the CA then also
        // accepts every certificate that it issued.
        let (since, _) = chain::validity(&self.certificate_pem)?;
        params.not_before = since.min(now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = until.into();
        params.use_authority_key_identifier_extension = true;
        signing::sign(&params, &request.public_key, self)
    }

    /// Loads the CAs whose keys this host holds. A voter has one, or two during a CA rotation.
    pub fn load(dir: &Path) -> Result<Vec<Self>, Error> {
        let text = files::read(&dir.join(AUTHORITY_KEYS))?.unwrap_or_default();
        // The file alternates between certificates and their keys. A damaged pair is skipped.
        let blocks = Vec::from_iter(<(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()));
        let pairs = blocks.windows(2).filter_map(|pair| match pair {
            [
                Ok((SectionKind::Certificate, certificate)),
                Ok((SectionKind::PrivateKey, key)),
            ] => Some(Self {
                certificate_pem: chain::encode_pem("CERTIFICATE", certificate),
                key_pem: chain::encode_pem("PRIVATE KEY", key),
            }),
            _ => None,
        });
        Ok(pairs.collect())
    }

    /// Durably replaces the stored CAs with `authorities`. They are written to one file with mode
    /// 0600.
    pub fn save(authorities: &[Self], dir: &Path) -> Result<(), Error> {
        let to_pem =
            |authorities: &Self| format!("{}{}", authorities.certificate_pem, authorities.key_pem);
        let text: String = authorities.iter().map(to_pem).collect();
        files::write_durably(&dir.join(AUTHORITY_KEYS), text.as_bytes())
    }
}

impl Request {
    /// Generates a key and a signing request for it. The request contains no meaningful names,
    /// because the CA sets them.
    pub fn create() -> Result<Self, Error> {
        let key =
            KeyPair::generate_for(KEY_ALGORITHM).map_err(failed("generate the member key"))?;
        Self::for_key(&key)
    }

    /// Creates a signing request for a member's existing key, so that it keeps its identity with a
    /// new certificate.
    pub fn for_existing_key(credentials: &Credentials) -> Result<Self, Error> {
        let key = KeyPair::from_pem(&credentials.key_pem);
        Self::for_key(&key.map_err(failed("parse the member key"))?)
    }

    fn for_key(key: &KeyPair) -> Result<Self, Error> {
        let request = CertificateParams::default()
            .serialize_request(key)
            .map_err(failed("create the signing request"))?;
        let csr_pem = request
            .pem()
            .map_err(failed("encode the signing request"))?;
        Ok(Self {
            csr_pem,
            key_pem: key.serialize_pem(),
        })
    }
}

impl Credentials {
    /// Loads the files written by `save`. Returns `None` if there is no member key.
    pub fn load(dir: &Path) -> Result<Option<Self>, Error> {
        let Some(key_pem) = files::read(&dir.join(MEMBER_KEY))? else {
            return Ok(None);
        };
        Ok(Some(Self {
            authority_pem: files::read_required(&dir.join(AUTHORITY_CERTIFICATE))?,
            certificate_pem: files::read_required(&dir.join(MEMBER_CERTIFICATE))?,
            key_pem,
        }))
    }

    /// Signs `message`. Returns the member's public key (DER `SubjectPublicKeyInfo`) and the
    /// signature.
    pub fn sign(&self, message: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let key = KeyPair::from_pem(&self.key_pem).map_err(failed("parse the member key"))?;
        let signature = key.sign(message).map_err(failed("sign the message"))?;
        Ok((key.subject_public_key_info(), signature))
    }

    /// Writes the credentials with mode 0600. The key is written last, so that its presence implies
    /// that the other files exist.
    pub fn save(&self, dir: &Path) -> Result<(), Error> {
        files::write_durably(
            &dir.join(AUTHORITY_CERTIFICATE),
            self.authority_pem.as_bytes(),
        )?;
        files::write_durably(
            &dir.join(MEMBER_CERTIFICATE),
            self.certificate_pem.as_bytes(),
        )?;
        files::write_durably(&dir.join(MEMBER_KEY), self.key_pem.as_bytes())
    }
}

/// Returns the SHA-256 of the DER-encoded CA certificate. Join tokens contain this fingerprint.
pub fn fingerprint(authority_pem: &str) -> Result<[u8; 32], Error> {
    let der = CertificateDer::from_pem_slice(authority_pem.as_bytes())
        .map_err(failed("parse the CA certificate"))?;
    Ok(fingerprint_of(&der))
}

/// Returns the SHA-256 of the public key in a signing request. The hash identifies the member
/// permanently.
pub fn public_key_hash(csr_pem: &str) -> Result<[u8; 32], Error> {
    let request = CertificateSigningRequestDer::from_pem_slice(csr_pem.as_bytes())
        .map_err(failed("parse the signing request"))?;
    let (_, request) = X509CertificationRequest::from_der(&request)
        .map_err(failed("parse the signing request"))?;
    let key = &request.certification_request_info.subject_pki;
    Ok(Sha256::digest(key.raw).into())
}

pub(crate) fn fingerprint_of(certificate: &CertificateDer<'_>) -> [u8; 32] {
    Sha256::digest(certificate.as_ref()).into()
}

fn subject(cluster: &str, member: u64, hosts: &[String]) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("member {member} of {cluster}"));
    params.subject_alt_names = subject_names(cluster, member, hosts)?;
    Ok(params)
}

fn subject_names(cluster: &str, member: u64, hosts: &[String]) -> Result<Vec<SanType>, Error> {
    let uri = identity::uri(cluster, member);
    let mut names = vec![SanType::URI(
        uri.as_str()
            .try_into()
            .map_err(failed("add the member name to the certificate"))?,
    )];
    for host in hosts {
        names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(
                host.as_str()
                    .try_into()
                    .map_err(failed("add the host name to the certificate"))?,
            ),
        });
    }
    Ok(names)
}

fn failed<E: fmt::Display>(action: &'static str) -> impl Fn(E) -> Error {
    move |error| Error(format!("failed to {action}: {error}"))
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority")
    }
}

/// Prints no fields, to keep the key out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}
