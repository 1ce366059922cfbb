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

    /// Returns whether this belongs to a later incarnation of `other`'s cluster.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let (own, other) = (self.incarnation(), other.incarnation());
        own.0 == other.0 && own.1 > other.1
    }

    /// Splits the name that `Identity::certificate_cluster_name` has formed.
    fn incarnation(&self) -> (&str, u64) {
        let parts = self.cluster.rsplit_once('.');
        let parts = parts.and_then(|(name, number)| Some((name, number.parse().ok()?)));
        parts.unwrap_or((&self.cluster, 1))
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

#[cfg(test)]
mod tests {
    use super::CertIdentity;

    #[test]
    fn only_a_later_incarnation_of_the_same_cluster_supersedes() {
        let identity = |cluster: &str| CertIdentity {
            cluster: cluster.to_owned(),
            member: 1,
            key: None,
        };
        for (peer, own, expected) in [
            ("a-1f.2", "a-1f", true),
            ("a-1f.10", "a-1f.9", true),
            ("a-1f", "a-1f.2", false),
            ("a-1f.2", "a-1f.2", false),
            ("b-2e.2", "a-1f", false),
        ] {
            let supersedes = identity(peer).supersedes(&identity(own));
            assert_eq!(supersedes, expected, "{peer} and {own}");
        }
    }
}
