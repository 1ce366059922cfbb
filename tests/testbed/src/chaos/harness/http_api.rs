//! Serves the real HTTP API from a member of the chaos cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use aegis_updates_server::testing::{
    ApiState, Limiter, MemberService, api_router, keep_confirmed, serve_tcp,
};
use axum::extract::Request;
use axum::middleware::map_request;
use tokio_util::sync::CancellationToken;

use super::cluster::ChaosCluster;
use super::platform;

/// The tasks end with the daemon's runtime.
pub async fn start(address: SocketAddr, service: Arc<MemberService>, cluster: Arc<ChaosCluster>) {
    let api = ApiState::with_limiter(service, Limiter::default());
    let routes = api_router(&api).layer(map_request(move |request: Request| {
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
    tokio::spawn(keep_confirmed(api));
}
