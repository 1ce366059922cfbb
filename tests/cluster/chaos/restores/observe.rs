//! Reads a member's real state and journal, and the status that it shows to a user.

use std::sync::Arc;

use aegis_updates_api::PREFIX;
use aegis_updates_api::member::Order;
use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_cluster::state_machine::commands::{Command, CreateToken};
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::secret::Secret;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_raft::view::Participation;
use aegis_updates_server::testing::{ApiState, Limiter, MemberService, api_router};
use aegis_updates_testbed::chaos::harness::checks::lineage::Point;
use aegis_updates_testbed::chaos::harness::cluster::ChaosCluster;
use aegis_updates_testbed::chaos::harness::daemon::MemberHost;
use axum::body::Body;
use http_body_util::BodyExt as _;
use tower::ServiceExt as _;

/// More records than a round writes.
const JOURNAL_LIMIT: usize = 10_000;

#[derive(Debug, Clone)]
pub struct Observation {
    pub was_restored: bool,
    /// The latest state that the member has had since it was restored.
    pub point: Point,
    /// The digests of the whole state and of the stored journal.
    pub content: Option<(Digest, Digest)>,
    pub participation: Option<Participation>,
    /// The verdict and headline of `status`, or the error.
    pub status: Result<(Verdict, String), String>,
}

fn viewer_secret() -> Secret {
    Secret::from_random([7; 32])
}

/// Returns the command that creates the token with which `observe` reads the status.
pub fn create_viewer() -> Command {
    Command::CreateToken(CreateToken {
        id: "observer".to_owned(),
        hash: viewer_secret().hash(),
        grants: Permission::Role(Role::Viewer),
        ttl_ms: 3_600_000,
        key: None,
    })
}

pub async fn observe(cluster: &ChaosCluster, host: &MemberHost, was_restored: bool) -> Observation {
    let content = cluster.call(&host.name, read_content).await.flatten();
    let status = cluster.call(&host.name, read_status).await;
    let point = cluster.checker.lineage().unwrap().furthest(host.id);
    Observation {
        was_restored,
        point,
        content,
        participation: cluster.participation(&host.name),
        status: status.unwrap_or_else(|| Err("no response".to_owned())),
    }
}

async fn read_content(service: Arc<MemberService>) -> Option<(Digest, Digest)> {
    let replica = service.replica();
    let state = persistence::digest(&replica.state()).ok()?;
    let records = replica.journal(Order::Oldest, None, JOURNAL_LIMIT).ok()?;
    Some((state, Digest::of(&serde_json::to_vec(&records).ok()?)))
}

/// Uses a local read, because a linearizable one fails without a quorum and would hide a wrong OK.
async fn read_status(service: Arc<MemberService>) -> Result<(Verdict, String), String> {
    let api = ApiState::with_limiter(service, Limiter::default());
    let request = http::Request::get(format!("{PREFIX}/summary?consistency=local"))
        .header(
            "authorization",
            format!("Bearer {}", viewer_secret().reveal()),
        )
        .body(Body::empty())
        .unwrap();
    let response = api_router(&api).oneshot(request).await.unwrap();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let summary: Summary =
        serde_json::from_slice(&body).map_err(|_| String::from_utf8_lossy(&body).into_owned())?;
    Ok((summary.verdict, summary.headline))
}
