//! The probe listener, which serves readiness checks for load balancers and metrics for monitoring.
//!
//! Load balancers have no token, so the readiness checks reveal no names, versions or reasons.
//! `/metrics` does, so it requires a token unless the listener is bound to a loopback address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use aegis_updates_api::member::Consistency;
use aegis_updates_model::access::principal::Role;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Response, StatusCode, header};
use axum::routing::get;

use super::call::typed_response;
use super::error::Problem;
use super::error_kind::Kind;
use super::middleware::auth;
use super::middleware::auth::ListenerKind;
use super::state::ApiState;
use super::transport::certificate::Certificate;
use crate::control::service::Readiness;
use crate::metrics;

#[derive(Clone)]
struct Probes {
    api: Arc<ApiState>,
    certificate: Option<Arc<Certificate>>,
    /// Whether the listener is bound to a loopback address, so that every caller is on this host.
    is_local: bool,
}

/// Builds the router for a probe listener that is bound to the given address.
pub fn router(
    api: Arc<ApiState>,
    certificate: Option<Arc<Certificate>>,
    bind_address: IpAddr,
) -> Router {
    let is_local = bind_address.is_loopback();
    Router::new()
        // This host's database can receive traffic.
        .route("/ready", get(ready))
        // The daemon is running.
        .route("/healthz", get(healthz))
        // This member is participating in the cluster.
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(Probes {
            api,
            certificate,
            is_local,
        })
}

/// Builds the router that serves `/metrics` on the API listener, so that a scraper's token is
/// protected by TLS if that is configured.
pub fn api_metrics_router(api: Arc<ApiState>, certificate: Option<Arc<Certificate>>) -> Router {
    let probes = Probes {
        api,
        certificate,
        is_local: false,
    };
    Router::new()
        .route("/metrics", get(metrics))
        .with_state(probes)
}

async fn ready(State(probes): State<Probes>) -> (StatusCode, &'static str) {
    readiness_response(probes.api.core.readiness(), |readiness| {
        readiness.database_ready
    })
}

async fn healthz(State(probes): State<Probes>) -> (StatusCode, &'static str) {
    readiness_response(probes.api.core.readiness(), |readiness| readiness.alive)
}

async fn readyz(State(probes): State<Probes>) -> (StatusCode, &'static str) {
    readiness_response(probes.api.core.readiness(), |readiness| {
        readiness.member_ready
    })
}

fn readiness_response(
    readiness: Readiness,
    is_ready: fn(&Readiness) -> bool,
) -> (StatusCode, &'static str) {
    if is_ready(&readiness) {
        (StatusCode::OK, "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
    }
}

async fn metrics(State(probes): State<Probes>, headers: HeaderMap) -> Response<Body> {
    let metrics_response = probes.metrics_response(&headers).await;
    metrics_response.unwrap_or_else(Problem::into_response)
}

impl Probes {
    async fn metrics_response(&self, headers: &HeaderMap) -> Result<Response<Body>, Problem> {
        let core = &self.api.core;
        let state = core.read(Consistency::Local).await?.state;
        let identity = core.identity();
        if !self.is_local {
            let principal = auth::principal(&self.api, ListenerKind::Network, headers, &state)?;
            let role = principal.role();
            if !role.includes(Role::Viewer) {
                return Err(
                    Kind::Forbidden.problem(format!("the {role} role cannot read the metrics"))
                );
            }
        }
        let consensus = core.consensus();
        let is_leader = consensus.leader == Some(identity.member);
        let certificate_expiry = self.certificate.as_ref();
        let certificate_expiry = certificate_expiry.and_then(|certificate| certificate.expiry());
        let scrape_input = metrics::ScrapeInput {
            // Only the leader reports what plans are waiting for.
            waits: if is_leader {
                core.explain().await.unwrap_or_default()
            } else {
                Vec::new()
            },
            node: identity.node,
            host: core.local_host_view(),
            wall_ms: core.wall_ms(),
            certificate_expiry_ms: certificate_expiry.and_then(unix_ms),
            certificates: core.certificate_expiries(),
            cache_hit_ratio: self.api.cache.hit_ratio(),
            failed_receivers: core.failed_receivers(),
            consensus,
            is_leader,
        };
        // Writing to a string cannot fail.
        let text = metrics::text(&state, &scrape_input).unwrap_or_default();
        let accept = headers
            .get(header::ACCEPT)
            .and_then(|value| value.to_str().ok());
        let (text, content_type) = if accept.is_some_and(|accept| accept.contains("openmetrics")) {
            (text, metrics::CONTENT_TYPE)
        } else {
            (
                metrics::to_prometheus_text(&text),
                metrics::PROMETHEUS_CONTENT_TYPE,
            )
        };
        Ok(typed_response(content_type, Body::from(text)))
    }
}

fn unix_ms(at: SystemTime) -> Option<u64> {
    u64::try_from(at.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}
