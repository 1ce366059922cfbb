//! Authenticates a request by its bearer token, its session cookie or its use of the control
//! socket. Roles are checked in `router`.

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::access::secret::Secret;
use aegis_updates_core::access::token::{Permission, Token};
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::state_machine::state::State;
use axum::http::{HeaderMap, header};
use subtle::ConstantTimeEq as _;

use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::routes::session;
use crate::http::state::ApiState;

/// The listener on which a request arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListenerKind {
    Network,
    /// The local Unix socket, protected by file permissions. A caller without a token acts as the
    /// host.
    ControlSocket {
        /// The login name of the connected user, if known.
        login_name: Option<String>,
    },
}

/// Identifies the caller. A bearer token takes precedence over a session cookie, and both over the
/// control socket's host identity.
pub fn principal(
    api: &ApiState,
    listener_kind: ListenerKind,
    headers: &HeaderMap,
    state: &State,
) -> Result<Principal, Problem> {
    let (member, own_wall_ms) = (api.core.identity().member, api.core.wall_ms());
    let hash = match (
        bearer(headers)?,
        session::authenticating_cookie(headers),
        listener_kind,
    ) {
        (Some(secret), ..) => secret.hash(),
        (None, Some(cookie), _) => {
            let token = api.sessions.token(&cookie, own_wall_ms);
            token.ok_or_else(|| unauthorized("the session has expired or was signed out"))?
        }
        (None, None, ListenerKind::ControlSocket { login_name }) => {
            return Ok(Principal::Host {
                member,
                login: login_name,
            });
        }
        (None, None, ListenerKind::Network) => {
            return Err(unauthorized("the request has no token"));
        }
    };
    // Use the later clock: the replicated clock stops while the log is idle, and the host's clock
    // may have been set back.
    let now_wall_ms = own_wall_ms.max(state.head.clock.wall_ms);
    token_principal(&hash, state, now_wall_ms)
}

/// Returns the request's bearer token, if it has one.
pub fn bearer(headers: &HeaderMap) -> Result<Option<Secret>, Problem> {
    let Some(header_value) = headers.get(header::AUTHORIZATION) else {
        return Ok(None);
    };
    let text = header_value.to_str().ok();
    let secret = text.and_then(|text| text.strip_prefix("Bearer "));
    let secret = secret
        .ok_or_else(|| unauthorized("the Authorization header is not a valid bearer token"))?;
    Ok(Some(Secret::from(secret.trim())))
}

/// Rechecks the caller of a long-running request, such as an event stream. Returns `None` once its
/// token has expired or been revoked.
pub fn check_still_valid(principal: &Principal, state: &State, own_wall_ms: u64) -> Option<()> {
    let Principal::Token { id, .. } = principal else {
        return Some(());
    };
    let now_wall_ms = own_wall_ms.max(state.head.clock.wall_ms);
    let token = state.tokens.get(id)?;
    token.is_valid_at(now_wall_ms).then_some(())
}

fn token_principal(hash: &Digest, state: &State, now_wall_ms: u64) -> Result<Principal, Problem> {
    // Compare against every token in constant time, so that timing reveals nothing about any hash.
    let matched = state.tokens.values().fold(None, |matched, token: &Token| {
        let is_match = token.hash.as_bytes().ct_eq(hash.as_bytes());
        if bool::from(is_match) {
            Some(token)
        } else {
            matched
        }
    });
    match matched {
        Some(token) if !token.is_valid_at(now_wall_ms) => {
            Err(unauthorized("the token has expired or was revoked"))
        }
        Some(Token {
            id,
            permission: Permission::Role(role),
            ..
        }) => Ok(Principal::Token {
            id: id.clone(),
            role: *role,
        }),
        // A join token is valid only on the peer listener, so it is treated as unknown here.
        Some(_) | None => Err(unauthorized("the token is unknown or was rotated")),
    }
}

fn unauthorized(message: &str) -> Problem {
    Kind::Unauthorized.problem(message)
}
