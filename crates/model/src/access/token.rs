//! API and join tokens as stored in the cluster state. Only a hash of the secret is stored. The
//! secret is shown once, to the token's creator.

use serde::{Deserialize, Serialize};

use super::principal::Role;
use crate::base::base64::Base64;
use crate::base::digest::Digest;

/// The stored record of an API token or a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: String,
    /// The SHA-256 of the secret. It needs no salt, because 256 random bits cannot be guessed.
    pub hash: Digest,
    #[serde(rename = "grants")]
    pub permission: Permission,
    /// When the token expires, in Unix milliseconds.
    pub expires_wall_ms: u64,
    /// When the token was last rotated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated_wall_ms: Option<u64>,
    pub revoked: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "made")]
    pub created: Option<TokenEvent>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "ended")]
    pub revocation: Option<TokenEvent>,
    /// The public key that verifies the holder's signatures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Base64>,
}

/// Who created or revoked a token, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEvent {
    pub by: String,
    pub wall_ms: u64,
}

/// What a token lets its holder do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Permission {
    Role(Role),
    /// Lets one host join, or any number if the ID has `REUSABLE_PREFIX`. A host may retry.
    Join,
}

/// The ID prefix under which a used join token is retained, so that its host can retry.
pub const SPENT_PREFIX: &str = "spent/";
/// The ID prefix of a join token that is not used up.
pub const REUSABLE_PREFIX: &str = "reusable-join";

impl Token {
    /// Returns whether this is a join token that a host has already used.
    pub fn is_spent(&self) -> bool {
        self.id.starts_with(SPENT_PREFIX)
    }

    pub const fn is_valid_at(&self, wall_ms: u64) -> bool {
        !self.revoked && wall_ms < self.expires_wall_ms
    }
}
