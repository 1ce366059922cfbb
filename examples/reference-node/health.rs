//! The health and fault injection routes of the reference node, the stand-in database for tests.
//!
//! `GET /health` is where most injected faults become visible. Tests use `GET` and `POST /fault` to
//! read and change the fault of a running node.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;

use crate::fault::Fault;
use crate::node::Node;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultRequest {
    fault: String,
}

pub async fn health(State(node): State<Node>) -> Response {
    let (fault, age) = node.faults.read();
    if let Fault::SlowHealth { ms } = fault {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    let unhealthy = match &fault {
        Fault::NeverHealthy => true,
        Fault::UnhealthyAfter { ms } => age >= Duration::from_millis(*ms),
        // Unhealthy during every second period.
        Fault::Flapping { period_ms } => age.as_millis() / u128::from(*period_ms) % 2 == 1,
        _ => false,
    };
    let version = match &fault {
        Fault::WrongVersion { reported } => reported,
        _ => &node.release.version,
    };
    if fault == Fault::GarbageHealth {
        // Deliberately truncated JSON.
        return (StatusCode::OK, "{\"status\": \"heal").into_response();
    }
    let (status, status_text) = if unhealthy {
        (StatusCode::SERVICE_UNAVAILABLE, "unhealthy")
    } else {
        (StatusCode::OK, "healthy")
    };
    (
        status,
        Json(json!({ "status": status_text, "version": version })),
    )
        .into_response()
}

/// Returns the active fault, how long it has been active, and how often the node has started.
pub async fn show_fault(State(node): State<Node>) -> Response {
    let (fault, age) = node.faults.read();
    Json(json!({ "fault": fault.to_string(), "on_for_ms": age.as_millis() as u64, "start": node.start }))
        .into_response()
}

pub async fn change_fault(State(node): State<Node>, Json(change): Json<FaultRequest>) -> Response {
    let reject = |message: String| {
        (
            StatusCode::UNPROCESSABLE_ENTITY,
            Json(json!({ "error": message })),
        )
            .into_response()
    };
    match change.fault.parse::<Fault>() {
        Err(message) => reject(message),
        Ok(fault) if fault.acts_only_at_start() => reject(format!(
            "`{fault}` only takes effect at startup; mint a release with it or set REFERENCE_FAULT"
        )),
        Ok(fault) => {
            node.faults.set(fault.clone());
            Json(json!({ "fault": fault.to_string() })).into_response()
        }
    }
}
