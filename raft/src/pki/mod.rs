//! The cluster's certificate authority and its members' certificates. A certificate names one cluster
//! and one member. Secrets stay in files of this host: nothing here ever enters the log.

mod chain;
mod files;
mod identity;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
    SigningKey,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

pub use self::chain::{expiry, is_signed_by, is_valid_at};
pub(crate) use self::identity::{Named, is_key, named_by};

/// A cluster lives longer than the people who formed it stay on call; replacing the CA is an act.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Clocks of two hosts differ; a certificate is valid from a little before it was made.
const BACKDATED: Duration = Duration::from_secs(3_600);

/// Whom this host trusts.
const AUTHORITY_CERTIFICATE: &str = "ca.pem";
/// Each CA whose key this host holds: its certificate, then its key.
const AUTHORITY_KEYS: &str = "ca.key";
const MEMBER_CERTIFICATE: &str = "member.pem";
const MEMBER_KEY: &str = "member.key";

/// The cluster's CA with its key. Every voter holds it, so that none of them is missed; it is in no log and no image.
#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// What a member shows and what it trusts.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The CA's certificate. Several, one after another, while a CA is being replaced.
    pub authority_pem: String,
    pub certificate_pem: String,
    pub key_pem: String,
}

/// A signing request and the key that it is about; the key never leaves the host.
#[derive(Clone)]
pub struct Request {
    pub csr_pem: String,
    pub key_pem: String,
}

/// A certificate or key that cannot be made, read or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(pub String);

impl Authority {
    /// Makes a CA for `cluster`: ECDSA P-256, ten years.
    pub fn create(cluster: &str, now: SystemTime) -> Result<Self, Error> {
        let key = KeyPair::generate().map_err(failed("generate the CA key"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(
            DnType::CommonName,
            format!("aegis-updates cluster {cluster}"),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_before = (now - BACKDATED).into();
        params.not_after = (now + AUTHORITY_LIFETIME).into();
        let certificate = params
            .self_signed(&key)
            .map_err(failed("sign the CA certificate"))?;
        Ok(Self {
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        })
    }

    /// A CA that somebody has already. Every voter will hold its key. Refused unless members can use what it signs now.
    pub fn given(certificate_pem: &str, key_pem: &str, now: SystemTime) -> Result<Self, Error> {
        let key = KeyPair::from_pem(key_pem).map_err(failed("parse the CA key"))?;
        let blocks = chain::blocks(certificate_pem);
        let [certificate_pem] = blocks.as_slice() else {
            let found = blocks.len();
            return Err(Error(format!(
                "expected exactly one PEM block with the CA certificate, found {found}"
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
        let given = Self {
            certificate_pem: certificate_pem.clone(),
            key_pem: key.serialize_pem(),
        };
        let request = Request::create()?;
        let tried = given.issue(&request.csr_pem, "given", 1, &[], now)?;
        if !is_signed_by(&tried, certificate_pem, now) || !is_valid_at(certificate_pem, now) {
            let why = "certificates signed by this CA fail verification; check that it is currently valid";
            return Err(Error(why.to_owned()));
        }
        Ok(given)
    }

    /// Signs `csr_pem` for `member` of `cluster`. Of the request only the public key is used: what the
    /// certificate says is decided here. `hosts` are names and addresses under which it is reached.
    pub fn issue(
        &self,
        csr_pem: &str,
        cluster: &str,
        member: u64,
        hosts: &[String],
        now: SystemTime,
    ) -> Result<String, Error> {
        let request = CertificateSigningRequestParams::from_pem(csr_pem)
            .map_err(failed("parse the signing request"))?;
        let key = KeyPair::from_pem(&self.key_pem).map_err(failed("parse the CA key"))?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate_pem, key)
            .map_err(failed("parse the CA certificate"))?;

        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, format!("member {member} of {cluster}"));
        params.subject_alt_names = subject_names(cluster, member, hosts)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        // From as early as the CA's at least: who finds the CA valid by its own clock takes every certificate of it.
        let (since, until) = chain::validity(&self.certificate_pem)?;
        params.not_before = since.min(now - BACKDATED).into();
        // A member's right ends with its removal, whose id is never used again. A date would end the cluster.
        params.not_after = until.into();
        params.use_authority_key_identifier_extension = true;
        let certificate = params
            .signed_by(&request.public_key, &issuer)
            .map_err(failed("sign the certificate"))?;
        Ok(certificate.pem())
    }

    /// The CAs whose keys this host holds: one for a voter, another one while the CA is being replaced.
    pub fn load(dir: &Path) -> Result<Vec<Self>, Error> {
        let text = files::read(&dir.join(AUTHORITY_KEYS))?.unwrap_or_default();
        let pairs = chain::blocks(&text);
        let pairs = pairs.chunks_exact(2).filter_map(|pair| match pair {
            [certificate_pem, key_pem] => Some(Self {
                certificate_pem: certificate_pem.clone(),
                key_pem: key_pem.clone(),
            }),
            _ => None,
        });
        Ok(pairs.collect())
    }

    /// Writes all that this host is to hold (0600), in one file, durable when it returns.
    pub fn save(held: &[Self], dir: &Path) -> Result<(), Error> {
        let both = |held: &Self| format!("{}{}", held.certificate_pem, held.key_pem);
        let text: String = held.iter().map(both).collect();
        files::write_durably(&dir.join(AUTHORITY_KEYS), text.as_bytes())
    }
}

impl Request {
    /// A new key and a request for it. The names in it are of no consequence: the CA sets them.
    pub fn create() -> Result<Self, Error> {
        let key = KeyPair::generate().map_err(failed("generate the member key"))?;
        Self::for_key(&key)
    }

    /// A request for the key that a member has: it gets another certificate, and stays who it is.
    pub fn again(credentials: &Credentials) -> Result<Self, Error> {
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
    /// Reads what [`Credentials::save`] wrote; `None` where there is no member key.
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

    /// The member's public key (X.509 `SubjectPublicKeyInfo`, DER), and its signature of `message`.
    pub fn sign(&self, message: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let key = KeyPair::from_pem(&self.key_pem).map_err(failed("parse the member key"))?;
        let signature = key.sign(message).map_err(failed("sign the message"))?;
        Ok((key.subject_public_key_info(), signature))
    }

    /// Writes them (0600), the key last, so that a key on disk means that all is there.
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

/// SHA-256 over the CA certificate's DER form: what a join token carries.
pub fn fingerprint(authority_pem: &str) -> Result<[u8; 32], Error> {
    let der = CertificateDer::from_pem_slice(authority_pem.as_bytes())
        .map_err(failed("parse the CA certificate"))?;
    Ok(fingerprint_of(&der))
}

/// SHA-256 over the public key in a signing request: by it a member is known for ever.
pub fn public_key(csr_pem: &str) -> Result<[u8; 32], Error> {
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

fn failed<E: fmt::Display>(doing: &'static str) -> impl Fn(E) -> Error {
    move |error| Error(format!("failed to {doing}: {error}"))
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority")
    }
}

/// Keys never reach a log line.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}
