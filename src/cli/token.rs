//! Access tokens. A secret is printed once, when it is made, and kept nowhere.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;

use super::args::Format;
use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::say::note;
use super::{Done, Session, confirm};
use crate::access::principal::Role;
use crate::api;
use crate::api::tokens::{CreateToken, Lasting, Token, TokenMade, Tokens, Whoami};
use crate::base::base64::Base64;
use crate::base::duration::Millis;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Access tokens
    #[command(subcommand)]
    Token(TokenVerb),
}

#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Make a token; its secret is printed once
    Create {
        /// viewer, operator, approver, admin or node
        #[arg(long)]
        role: Role,
        /// How long it is good, as in 30d; 90d where absent
        #[arg(long)]
        ttl: Option<Millis>,
        /// A name for it; random where absent
        #[arg(long)]
        id: Option<String>,
        /// Its holder's public key, with which approvals are signed: the FILE.pub of `release keygen FILE`
        #[arg(long, value_name = "FILE.pub")]
        key: Option<PathBuf>,
    },
    /// Tokens and what each may do; never their secrets
    List,
    /// Give a token a new secret, printed once; the old one ends at once, and all else stays
    Rotate {
        id: String,
        /// How long it is good from now on, as in 30d; 90d where absent
        #[arg(long)]
        ttl: Option<Millis>,
    },
    /// End a token at once
    Revoke { id: String },
    /// Who the cluster takes you for
    Whoami,
}

const TOKENS: &[Column<Token>] = columns![Token:
    "TOKEN" id, "GRANTS" grants, "ROLE" role, "VALID" valid, "EXPIRES" expires_at,
    "REVOKED" revoked, "SIGNS" signs,
];
const MADE: &[Column<TokenMade>] = columns![TokenMade:
    "id" id,
];
const WHOAMI: &[Column<Whoami>] = columns![Whoami:
    "principal" principal, "role" role, "kind" kind,
];

pub async fn run(session: &Session, Verbs::Token(verb): Verbs) -> Done {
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
            print_secret(session, &client.post("/tokens", &body).await?);
        }
        TokenVerb::List => {
            let answer: Tokens = client.get("/tokens").await?;
            output::rows(format, &answer, &answer.tokens, TOKENS);
            output::note_age(answer.stale_ms);
        }
        TokenVerb::Rotate { id, ttl } => {
            let Tokens { tokens, .. } = client.get("/tokens").await?;
            let question = format!("Whoever uses {id} needs the new secret at once. Go on?");
            // Of one that there is not, the cluster says so.
            if tokens.iter().any(|token| token.id == id) {
                confirm::agree(session, &question)?;
            }
            let ttl = ttl.map(|ttl| ttl.to_string());
            let path = format!("/tokens/{id}/rotate");
            print_secret(session, &client.post(&path, &Lasting { ttl }).await?);
        }
        TokenVerb::Revoke { id } => {
            confirm::agree(session, &format!("Revoke token {id}?"))?;
            client.delete::<api::Done>(&format!("/tokens/{id}")).await?;
            note!("token {id} opens nothing any more");
        }
        TokenVerb::Whoami => {
            let answer: Whoami = client.ask("/whoami").await?;
            output::fields(format, &answer, &answer, WHOAMI);
        }
    }
    Ok(Exit::Reached)
}

fn public_key(path: &Path) -> Result<Base64, Failure> {
    let key = SubjectPublicKeyInfoDer::from_pem_file(path);
    let key = key.map_err(|error| {
        let path = path.display();
        Failure::usage(format!(
            "{path} holds no public key ({error}): `aegis-updates release keygen FILE` makes one in FILE.pub"
        ))
    })?;
    Ok(key.to_vec().into())
}

/// The secret alone on stdout, so that it can go straight into a file.
pub fn print_secret(session: &Session, made: &TokenMade) {
    if session.globals.output != Format::Table {
        output::fields(session.globals.output, made, made, MADE);
        return;
    }
    let id = &made.id;
    match &made.secret {
        Some(secret) => {
            let until = output::cell(&made.expires_at);
            note!("token {id} until {until}; this is shown once:");
            output::line(secret);
        }
        None => {
            note!("token {id} was made by an earlier request with this key; its secret is not kept")
        }
    }
}
