//! The text forms of API token secrets and join tokens. The cluster stores only their hashes. The
//! caller supplies the random bytes.

use std::fmt;
use std::str::FromStr;

use crate::base::digest::Digest;

const TOKEN_PREFIX: &str = "aut_";
const JOIN_PREFIX: &str = "auj_";

/// An API token's secret: 256 random bits, with a prefix that lets secret scanners detect leaks.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// A join token, called a ticket here to distinguish it from its stored record. It tells a new host
/// which member to contact, which CA to expect and which secret to present.
///
/// Its text form is `auj_SECRET.CA_FINGERPRINT.[REPOSITORY_ROOT.]HOST:PORT`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinTicket {
    pub secret: Digest,
    pub ca_fingerprint: Digest,
    /// The SHA-256 of the root metadata of the cluster's release repository, if it has one.
    pub repository_root: Option<Digest>,
    /// The Raft listener of an existing member: `host:port`.
    pub peer: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MalformedTicket;

impl Secret {
    pub fn from_random(bytes: [u8; 32]) -> Self {
        Self(format!("{TOKEN_PREFIX}{}", hex::encode(bytes)))
    }

    /// Returns the hash that the cluster stores.
    pub fn hash(&self) -> Digest {
        Digest::of(self.0.as_bytes())
    }

    /// Returns the plain text, to show once to the token's creator.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl JoinTicket {
    /// Returns the hash that the cluster stores, and that the joining member sends as
    /// `Joiner::token`.
    pub fn hash(&self) -> Digest {
        Digest::of(self.secret.as_bytes())
    }

    /// Returns the plain text, to show once to the token's creator.
    pub fn reveal(&self) -> String {
        let Self {
            secret,
            ca_fingerprint,
            repository_root: root_part,
            peer,
        } = self;
        let root_part = root_part.map_or_else(String::new, |root| format!("{root}."));
        format!("{JOIN_PREFIX}{secret}.{ca_fingerprint}.{root_part}{peer}")
    }
}

impl FromStr for JoinTicket {
    type Err = MalformedTicket;

    fn from_str(text: &str) -> Result<Self, MalformedTicket> {
        let body = text.trim().strip_prefix(JOIN_PREFIX);
        let mut parts = body.ok_or(MalformedTicket)?.splitn(3, '.');
        let mut next_digest = || parts.next()?.parse().ok();
        let secret = next_digest().ok_or(MalformedTicket)?;
        let ca_fingerprint = next_digest().ok_or(MalformedTicket)?;
        let rest = parts.next().ok_or(MalformedTicket)?;
        // The repository root is optional and a host name can contain dots, so the next part is the
        // root only if it parses as a digest.
        let with_root = rest.split_once('.');
        let with_root = with_root.and_then(|(root, peer)| Some((root.parse().ok()?, peer)));
        let (root_digest, peer) = match with_root {
            Some((root, peer)) => (Some(root), peer),
            None => (None, rest),
        };
        let peer = Some(peer).filter(|peer| peer.contains(':'));
        Ok(Self {
            secret,
            ca_fingerprint,
            repository_root: root_digest,
            peer: peer.ok_or(MalformedTicket)?.to_owned(),
        })
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl fmt::Debug for JoinTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinTicket({})", self.peer)
    }
}

impl fmt::Display for MalformedTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "invalid join token; copy the whole line that `aegis-updates cluster join-token` printed",
        )
    }
}

impl std::error::Error for MalformedTicket {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_ticket_round_trips_and_rejects_malformed_text() {
        let mut ticket = JoinTicket {
            secret: Digest::of(b"secret"),
            ca_fingerprint: Digest::of(b"ca"),
            repository_root: None,
            peer: "10.0.0.1:7461".into(),
        };
        assert_eq!(ticket.reveal().parse(), Ok(ticket.clone()));
        ticket.repository_root = Some(Digest::of(b"root"));
        assert_eq!(ticket.reveal().parse(), Ok(ticket.clone()));
        for bad in ["", "auj_", "auj_a.b.c:1", &ticket.reveal()[1..]] {
            assert_eq!(bad.parse::<JoinTicket>(), Err(MalformedTicket), "{bad}");
        }
    }

    #[test]
    fn debug_output_hides_secret() {
        let secret = Secret::from_random([7; 32]);
        assert!(!format!("{secret:?}").contains("0707"));
        assert_ne!(secret.hash(), Secret::from_random([8; 32]).hash());
    }
}
