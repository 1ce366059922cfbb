//! Routes for API tokens and for join tokens, with which a new host joins the cluster.
//!
//! A secret is generated here and returned once, in the response to the request that generated it.
//! A repeated request gets `replayed: true` and no secret.

use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_api::tokens::{
    CreateJoinToken, CreateToken, Token, TokenMade, TokenTtl, Tokens, Whoami,
};
use aegis_updates_api::{WriteOutcome, random};
use aegis_updates_cluster::state_machine::commands;
use aegis_updates_cluster::state_machine::commands::{RevokeToken, RotateToken};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::secret::{JoinTicket, Secret};
use aegis_updates_model::access::token::{Permission, REUSABLE_PREFIX};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{JOIN_TOKEN_TTL, TOKEN_TTL};

use crate::control::service::{MetadataSource, WriteError};
use crate::http::call::{Call, duration, node_name, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::{Created, routes};

/// The longest token lifetime. A forgotten token that never expires is likely to leak eventually.
const TTL_MAX: Millis = Millis::seconds(366 * 86_400);

type TokenResponse = Created<201, TokenMade>;

routes! {
    GET "/tokens" Admin "List tokens, without their secrets" list;
    POST "/tokens" Admin "Create a token" create;
    POST "/tokens/{token}/rotate" Admin "Rotate a token's secret, invalidating the old one immediately" rotate;
    DELETE "/tokens/{token}" Admin "Revoke a token" revoke;
    POST "/cluster/join-tokens" Admin "Create a join token for one host" create_join;
    GET "/whoami" Viewer "Get the caller's identity and role" whoami, query(&[]);
}

async fn list(call: Call) -> Result<Tokens, Problem> {
    let state_read = call.read().await?;
    let state = &state_read.state;
    let now = state.head.clock.wall_ms.max(call.api.core.wall_ms());
    // Hide used join tokens, which are valid only for a retry by the host that used them.
    let tokens = state.tokens.values().filter(|token| !token.is_spent());
    Ok(Tokens {
        tokens: tokens.map(|token| Token::from_state(token, now)).collect(),
        stale_ms: state_read.stale_ms,
    })
}

async fn create(call: Call, body: CreateToken) -> Result<TokenResponse, Problem> {
    let role = body
        .role
        .parse::<Role>()
        .map_err(|error| Kind::MalformedRole.problem(error.to_string()))?;
    let id = match body.id {
        Some(id) => token_id(&id)?,
        None => random_id("token"),
    };
    let secret = Secret::from_random(random::bytes());
    let command = commands::CreateToken {
        id,
        hash: secret.hash(),
        grants: Permission::Role(role),
        ttl_ms: ttl(body.ttl.as_deref(), TOKEN_TTL)?,
        key: body.key,
    };
    register(&call, command, secret.reveal().to_owned()).await
}

async fn rotate(call: Call, body: TokenTtl) -> Result<TokenResponse, Problem> {
    let secret = Secret::from_random(random::bytes());
    let (id, hash) = (token_id(call.param("token"))?, secret.hash());
    let command = RotateToken {
        id: id.clone(),
        hash,
        ttl_ms: ttl(body.ttl.as_deref(), TOKEN_TTL)?,
    };
    call.submit(command).await?;
    token_response(&call, id, hash, secret.reveal().to_owned()).await
}

async fn create_join(call: Call, body: CreateJoinToken) -> Result<TokenResponse, Problem> {
    let identity = call.api.core.identity();
    // If a release repository is trusted, the token also pins its root for the new host.
    let repository = call.read().await?.state.repositories.get(&()).cloned();
    let trusted_root = match repository {
        Some(repository) => {
            let verification = call
                .api
                .core
                .read_repository(repository, MetadataSource::Roots);
            Some(verification.await?.root)
        }
        None => None,
    };
    let ticket = JoinTicket {
        secret: Digest::from_bytes(random::bytes()),
        ca_fingerprint: identity.ca_fingerprint,
        repository_root: trusted_root,
        peer: identity.peer,
    };
    let command = commands::CreateToken {
        id: random_id(if body.reusable {
            REUSABLE_PREFIX
        } else {
            "join"
        }),
        hash: ticket.hash(),
        grants: Permission::Join,
        ttl_ms: ttl(body.ttl.as_deref(), JOIN_TOKEN_TTL)?,
        key: None,
    };
    register(&call, command, ticket.reveal()).await
}

/// Commits a new token and builds the response.
async fn register(
    call: &Call,
    command: commands::CreateToken,
    secret: String,
) -> Result<TokenResponse, Problem> {
    let (id, hash) = (command.id.clone(), command.hash);
    let id = match call.submit(command).await? {
        Reply::Token { id } => id,
        _ => id,
    };
    token_response(call, id, hash, secret).await
}

/// Builds the response. It includes the secret only if the stored token has that secret's hash.
async fn token_response(
    call: &Call,
    id: String,
    hash: Digest,
    secret: String,
) -> Result<TokenResponse, Problem> {
    // A repeated request resolves to the first request's token, whose secret was not stored.
    let (state_read, confirmed) = call.read_back().await?;
    let token = state_read.state.tokens.get(&id);
    let is_new = token.is_some_and(|token| token.hash == hash);
    // Without a confirmed read, this member may simply not have applied the token yet.
    if !is_new && !confirmed {
        return Err(WriteError::OutcomeUnknown.into());
    }
    let body = TokenMade {
        id,
        secret: is_new.then_some(secret),
        replayed: !is_new,
        expires_at: token.and_then(|token| rfc3339(token.expires_wall_ms)),
    };
    Ok(Created { is_new, body })
}

async fn revoke(call: Call) -> Result<WriteOutcome, Problem> {
    let id = token_id(call.param("token"))?;
    Ok(call.submit(RevokeToken { id }).await?.into())
}

async fn whoami(call: Call) -> Result<Whoami, Problem> {
    Ok(Whoami::from(&call.principal))
}

fn ttl(requested: Option<&str>, default: Millis) -> Result<u64, Problem> {
    let ttl = requested.map_or(Ok(default), duration)?;
    if ttl.0 == 0 || ttl > TTL_MAX {
        let message = format!("token lifetime {ttl} is out of range");
        let help = format!("use a lifetime greater than 0 and at most {TTL_MAX}");
        return Err(Kind::MalformedDuration.problem(message).help(help));
    }
    Ok(ttl.0)
}

/// Validates a token ID. It follows the rules for node names, because it appears in paths, logs and
/// the journal.
fn token_id(text: &str) -> Result<String, Problem> {
    let name = node_name(text).map_err(|_| {
        Kind::MalformedTokenId.problem(format!(
            "`{}` is not a valid token ID",
            truncate_input(text)
        ))
    })?;
    Ok(name.to_string())
}

fn random_id(prefix: &str) -> String {
    format!("{prefix}-{}", random::hexadecimal::<4>())
}
