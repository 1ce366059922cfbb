//! Request and response types for API tokens and the caller's identity. A token's secret appears
//! only in the response to the request that generated it.
//!
//! A token `grants` either a role for API calls or the right for one host to join the cluster.
//! `replayed` is true if the request repeated an earlier one with the same idempotency key.

use std::fmt;

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema::Lifetime;
use crate::timestamp::rfc3339;

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The token's ID. Defaults to a random ID.
    #[schema(value_type = Option<NodeName>)]
    pub id: Option<String>,
    #[schema(value_type = Role)]
    pub role: String,
    #[schema(value_type = Option<Lifetime>)]
    pub ttl: Option<String>,
    /// The holder's Ed25519 or ECDSA P-256 public key in X.509 format, used to verify approvals.
    pub key: Option<Base64>,
}

/// The lifetime of a new secret.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenTtl {
    #[schema(value_type = Option<Lifetime>)]
    pub ttl: Option<String>,
}

/// The request for a join token.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateJoinToken {
    #[schema(value_type = Option<Lifetime>)]
    pub ttl: Option<String>,
    /// Whether any number of hosts can join until the token expires.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reusable: bool,
}

// The response to creating or rotating a token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenMade {
    #[schema(value_type = NodeName)]
    pub id: String,
    /// The token's secret, which is returned only once. Null if the request repeats an earlier one.
    pub secret: Option<String>,
    pub replayed: bool,
    pub expires_at: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Tokens {
    pub tokens: Vec<Token>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    pub id: String,
    pub grants: Grants,
    pub role: Option<Role>,
    pub expires_at: Option<String>,
    pub revoked: bool,
    pub valid: bool,
    /// Whether the token has a public key for approvals.
    pub signs: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Grants {
    Role,
    Join,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Whoami {
    pub principal: String,
    pub role: Role,
    pub kind: PrincipalKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PrincipalKind {
    Token,
    Host,
    Member,
}

impl Token {
    pub fn from_state(token: &token::Token, now_wall_ms: u64) -> Self {
        let (grants, role) = match token.permission {
            Permission::Role(role) => (Grants::Role, Some(role)),
            Permission::Join => (Grants::Join, None),
        };
        Self {
            id: token.id.clone(),
            grants,
            role,
            expires_at: rfc3339(token.expires_wall_ms),
            revoked: token.revoked,
            valid: token.is_valid_at(now_wall_ms),
            signs: token.key.is_some(),
        }
    }
}

impl From<&Principal> for Whoami {
    fn from(principal: &Principal) -> Self {
        Self {
            principal: principal.to_string(),
            role: principal.role(),
            kind: match principal {
                Principal::Token { .. } => PrincipalKind::Token,
                Principal::Host { .. } => PrincipalKind::Host,
                Principal::Member { .. } => PrincipalKind::Member,
            },
        }
    }
}

// Implemented manually so that the secret is never printed.
impl fmt::Debug for TokenMade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenMade({})", self.id)
    }
}
