//! The member identity in a certificate, which is a single URI in the subject alternative names:
//! `aegis-updates://<cluster>/<member id>`.

use std::fmt;

use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use x509_parser::extensions::GeneralName;

const SCHEME: &str = "aegis-updates://";

/// The cluster, member ID and key that identify a certificate's holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertIdentity {
    pub(crate) cluster: String,
    pub(crate) member: u64,
    /// The SHA-256 of the public key, if known.
    pub(crate) key: Option<[u8; 32]>,
}

impl CertIdentity {
    pub(crate) fn matches(&self, expected: &Self) -> bool {
        let is_same_member = (&self.cluster, self.member) == (&expected.cluster, expected.member);
        is_same_member && keys_match(self.key, expected.key)
    }
}

/// Returns whether the keys match, or true if either is unknown. Simulated peers present no key,
/// and members in tests may have none in the membership.
pub(crate) fn keys_match(presented: Option<[u8; 32]>, expected: Option<[u8; 32]>) -> bool {
    presented
        .zip(expected)
        .is_none_or(|(presented, expected)| presented == expected)
}

pub(crate) fn uri(cluster: &str, member: u64) -> String {
    format!("{SCHEME}{cluster}/{member}")
}

/// Extracts the identity from a certificate that has already been verified. Returns `None` unless
/// it contains exactly one.
pub(crate) fn parse_identity(certificate: &CertificateDer<'_>) -> Option<CertIdentity> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    let mut uris = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => uri.strip_prefix(SCHEME),
            _ => None,
        });
    let identity_uri = uris.next()?;
    if uris.next().is_some() {
        return None;
    }
    let (cluster, member) = identity_uri.split_once('/')?;
    Some(CertIdentity {
        cluster: cluster.to_owned(),
        member: member.parse().ok()?,
        key: Some(Sha256::digest(certificate.public_key().raw).into()),
    })
}

impl fmt::Display for CertIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {} of cluster {}", self.member, self.cluster)
    }
}
