//! Authenticates a request by its bearer token, its session cookie or its use of the control
//! socket. Roles are checked in `router`.

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::secret::Secret;
use aegis_updates_model::access::token::{Permission, Token};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::ADMIN_UNDO_WINDOW;
use axum::http::{HeaderMap, header};
use subtle::ConstantTimeEq as _;

use crate::control::service::Unavailable;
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
pub(crate) fn principal(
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
    if api.core.consensus().removed {
        // A 503, so that clients fail over to another member.
        let remedy = "this member's copy of the tokens is out of date, so it accepts none; use another member, or this host's control socket";
        return Err(Problem::from(Unavailable::NoLeader).help(remedy));
    }
    // Use the later clock: the replicated clock stops while the log is idle, and the host's clock
    // may have been set back.
    let now_wall_ms = own_wall_ms.max(state.head.clock.wall_ms);
    token_principal(&hash, state, now_wall_ms)
}

/// Returns whether this member knows that it has missed log entries, which may have revoked tokens.
fn has_stale_tokens(api: &ApiState) -> bool {
    let status = api.core.consensus();
    status.outdated || status.removed
}

/// Identifies an approver whose token was revoked within `ADMIN_UNDO_WINDOW`, as a viewer.
///
/// Only the routes that replace an administrator accept this. That administrator could otherwise
/// prevent it by revoking the approvers' tokens. The approvers' signatures are the authorization.
pub(crate) fn recently_revoked_approver(
    api: &ApiState,
    headers: &HeaderMap,
    state: &State,
) -> Option<Principal> {
    let token = find_token(&bearer(headers).ok()??.hash(), state)?;
    let now_wall_ms = api.core.wall_ms().max(state.head.clock.wall_ms);
    let until_ms = token
        .revocation
        .as_ref()?
        .wall_ms
        .saturating_add(ADMIN_UNDO_WINDOW.0);
    let is_accepted = token.key.is_some()
        && now_wall_ms < until_ms.min(token.expires_wall_ms)
        && !has_stale_tokens(api);
    is_accepted.then(|| Principal::Token {
        id: token.id.clone(),
        role: Role::Viewer,
    })
}

/// Returns the request's bearer token, if it has one.
pub(crate) fn bearer(headers: &HeaderMap) -> Result<Option<Secret>, Problem> {
    let Some(header_value) = headers.get(header::AUTHORIZATION) else {
        return Ok(None);
    };
    let text = header_value.to_str().ok();
    let parts = text.and_then(|text| text.split_once(' '));
    let parts = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, secret) = parts
        .ok_or_else(|| unauthorized("the Authorization header is not a valid bearer token"))?;
    Ok(Some(Secret::from(secret.trim())))
}

/// Authenticates a long-running request again, such as an event stream. Returns `None` once a new
/// request with the same headers would be rejected. Checking the token's name is not enough,
/// because a rotated or recreated token keeps its name.
pub(crate) fn check_still_valid(
    api: &ApiState,
    caller: &Principal,
    headers: &HeaderMap,
    state: &State,
) -> Option<()> {
    if !matches!(caller, Principal::Token { .. }) {
        return Some(());
    }
    let current = principal(api, ListenerKind::Network, headers, state).ok()?;
    (current.role() == caller.role()).then_some(())
}

fn find_token<'a>(hash: &Digest, state: &'a State) -> Option<&'a Token> {
    // Compare against every token in constant time, so that timing reveals nothing about any hash.
    state.tokens.values().fold(None, |matched, token: &Token| {
        let is_match = token.hash.as_bytes().ct_eq(hash.as_bytes());
        if bool::from(is_match) {
            Some(token)
        } else {
            matched
        }
    })
}

fn token_principal(hash: &Digest, state: &State, now_wall_ms: u64) -> Result<Principal, Problem> {
    match find_token(hash, state) {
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
