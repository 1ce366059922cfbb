//! Login and bearer tokens of the reference node, the stand-in database for tests. If no user is
//! configured, every route is open.
//!
//! If a user is configured, peers reject each other's heartbeats with 401, because heartbeats carry
//! no token. The real database does the same. Tests use this to check that aegis-updates falls back
//! to its own health check when it cannot learn a node's status from the node's peers.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use rand::Rng;
use serde::Deserialize;
use serde_json::json;

use crate::node::Node;

pub struct Auth {
    /// The username and password, or `None` if login is disabled.
    user: Option<(String, String)>,
    tokens: Mutex<BTreeSet<String>>,
}

#[derive(Deserialize)]
pub struct Login {
    username: String,
    password: String,
}

impl Auth {
    pub fn new(user: Option<(String, String)>) -> Self {
        Self {
            user,
            tokens: Mutex::default(),
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "tokens must be unpredictable, and no test needs to reproduce one"
    )]
    fn log_in(&self, login: &Login) -> Option<String> {
        let (username, password) = self.user.as_ref()?;
        if login.username != *username || login.password != *password {
            return None;
        }
        let mut bytes = [0; 32];
        rand::rng().fill_bytes(&mut bytes);
        let token = hex::encode(bytes);
        self.tokens
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(token.clone());
        Some(token)
    }

    fn is_authorized(&self, request: &Request) -> bool {
        let bearer = || {
            let value = request
                .headers()
                .get(header::AUTHORIZATION)?
                .to_str()
                .ok()?;
            value.strip_prefix("Bearer ")
        };
        self.user.is_none()
            || bearer().is_some_and(|token| {
                self.tokens
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .contains(token)
            })
    }
}

pub async fn log_in(State(node): State<Node>, Json(login): Json<Login>) -> Response {
    match node.auth.log_in(&login) {
        Some(token) => Json(json!({ "token": token })).into_response(),
        None => (
            StatusCode::UNAUTHORIZED,
            Json(json!({ "error": "Invalid username or password" })),
        )
            .into_response(),
    }
}

/// Middleware that responds with 401 unless the request has a valid token or login is disabled.
pub async fn require_token(State(node): State<Node>, request: Request, next: Next) -> Response {
    if node.auth.is_authorized(&request) {
        next.run(request).await
    } else {
        (
            StatusCode::UNAUTHORIZED,
            Json(json!({ "error": "Missing or invalid token" })),
        )
            .into_response()
    }
}
