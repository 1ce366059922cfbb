//! Serves the real HTTP API from a member of the chaos cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use aegis_updates_server::control::member_service::MemberService;
use aegis_updates_server::http::middleware::freshness;
use aegis_updates_server::http::middleware::limiter::Limiter;
use aegis_updates_server::http::router::router;
use aegis_updates_server::http::state::ApiState;
use aegis_updates_server::http::transport::listen::serve_tcp;
use axum::extract::Request;
use axum::middleware::map_request;
use tokio_util::sync::CancellationToken;

use super::cluster::ChaosCluster;
use super::platform;

/// The tasks end with the daemon's runtime.
pub async fn start(address: SocketAddr, service: Arc<MemberService>, cluster: Arc<ChaosCluster>) {
    let api = ApiState::with_limiter(service, Limiter::default());
    let routes = router(&api).layer(map_request(move |request: Request| {
        if !request.method().is_safe() {
            cluster.history.mark_incomplete();
        }
        std::future::ready(request)
    }));
    tokio::spawn(serve_tcp(
        platform::listen(address).await,
        None,
        routes,
        CancellationToken::new(),
    ));
    tokio::spawn(freshness::keep_confirmed(api));
}
