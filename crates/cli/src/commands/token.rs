//! The `token` commands, which manage API tokens. A secret is printed once, when the token is
//! created or rotated. The cluster stores only its hash.

use std::path::{Path, PathBuf};

use aegis_updates_api::tokens::{CreateToken, Token, TokenMade, TokenTtl, Tokens, Whoami};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::duration::Millis;
use clap::Subcommand;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::{self, PemObject as _};

use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output::term::note;
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Manage API tokens
    #[command(subcommand)]
    Token(TokenVerb),
}

#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Create a token and print its secret once
    Create {
        /// Role of the token: cache, viewer, operator, approver or admin
        ///
        /// The cache role can only use the cache. A viewer has read-only access. An operator can also roll releases, and therefore run
        /// code on the hosts. An approver can read and approve plans. An admin can do all of this,
        /// and manage members, settings and tokens.
        #[arg(long)]
        role: Role,
        /// Lifetime of the token, such as 30d [default: 90d]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<Millis>,
        /// Name of the token, which the journal records [default: random]
        #[arg(long)]
        id: Option<String>,
        /// Holder's public key from `release keygen`. Required to approve plans
        #[arg(long, value_name = "FILE.pub")]
        key: Option<PathBuf>,
    },
    /// List the tokens and their roles, without their secrets
    List,
    /// Replace a token's secret and print the new one once
    ///
    /// The old secret stops working immediately. The token keeps its ID, role and key.
    Rotate {
        /// ID of the token
        id: String,
        /// New lifetime of the token from now, such as 30d [default: 90d]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<Millis>,
    },
    /// Revoke a token immediately
    Revoke {
        /// ID of the token
        id: String,
    },
    /// Show the identity and role that you are authenticated with
    Whoami,
}

const TOKENS: &[Column<Token>] = columns![Token:
    "TOKEN" id, "GRANTS" grants, "ROLE" role, "VALID" valid, "EXPIRES" expires_at,
    "REVOKED" revoked, "HAS KEY" signs,
];
const CREATED: &[Column<TokenMade>] = columns![TokenMade:
    "id" id,
];
const WHOAMI: &[Column<Whoami>] = columns![Whoami:
    "principal" principal, "role" role, "kind" kind,
];

pub(crate) async fn run(session: &Session, Verbs::Token(verb): Verbs) -> CommandResult {
    let (client, format) = (&session.client, session.globals.output);
    match verb {
        TokenVerb::Create { role, ttl, id, key } => {
            if role == Role::Approver && key.is_none() {
                note!("warning: this token cannot sign approvals; create it with `--key FILE.pub`");
            }
            let body = CreateToken {
                key: key.as_deref().map(public_key).transpose()?,
                id,
                role: role.to_string(),
                ttl: ttl.map(|ttl| ttl.to_string()),
            };
            print_secret(session, &client.create_token(&body).await?);
        }
        TokenVerb::List => {
            let response: Tokens = client.tokens().await?;
            output::print_rows(format, &response, &response.tokens, TOKENS);
            output::warn_if_stale(response.stale_ms);
        }
        TokenVerb::Rotate { id, ttl } => {
            let Tokens { tokens, .. } = client.tokens().await?;
            let question =
                format!("Rotate token {id}? Its current secret stops working immediately.");
            // Skip the prompt for an unknown token. The server reports the error.
            if tokens.iter().any(|token| token.id == id) {
                confirm::yes_no(session, &question)?;
            }
            let ttl = ttl.map(|ttl| ttl.to_string());
            print_secret(session, &client.rotate_token(&id, &TokenTtl { ttl }).await?);
        }
        TokenVerb::Revoke { id } => {
            confirm::yes_no(session, &format!("Revoke token {id}?"))?;
            client.revoke_token(&id).await?;
            note!("revoked token {id}");
        }
        TokenVerb::Whoami => {
            let response: Whoami = client.whoami().await?;
            output::print_fields(format, &response, &response, WHOAMI);
        }
    }
    Ok(Exit::Reached)
}

fn public_key(path: &Path) -> Result<Base64, Failure> {
    let key = aegis_updates_host_os::files::read_pem(path)
        .map_err(pem::Error::Io)
        .and_then(|text| SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()));
    let key = key.map_err(|error| {
        let path = path.display();
        Failure::usage(format!(
            "failed to read a public key from {path}: {error}; \
             `aegis-updates release keygen FILE` writes one to FILE.pub"
        ))
    })?;
    Ok(key.to_vec().into())
}

/// Prints a new token. With table output, only the secret goes to stdout, so that it can be
/// redirected to a file.
pub(crate) fn print_secret(session: &Session, created: &TokenMade) {
    if session.globals.output != Format::Table {
        output::print_fields(session.globals.output, created, created, CREATED);
        return;
    }
    let id = &created.id;
    match &created.secret {
        Some(secret) => {
            let expiry = output::cell(&created.expires_at);
            note!("token {id} expires at {expiry}; its secret is shown only once:");
            output::term::secret(secret);
        }
        None => {
            note!(
                "token {id} was created by an earlier request with this idempotency key; \
                 its secret cannot be shown again"
            )
        }
    }
}
