//! Routes for the cluster as a whole: status, summary, settings, leadership transfer and rotating
//! the certificate authority (CA).

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::cluster::{
    Cluster, ReplaceCa, SettingsRequest, StateDigest, TransferLeaderRequest,
};
use aegis_updates_api::summary::{Summary, SummaryInputs};
use aegis_updates_cluster::advice::daemon_unit::name_shared_instances;
use aegis_updates_cluster::advice::wait_reasons::REPLACING_CA;
use aegis_updates_cluster::advice::{restores, wait_reasons};
use aegis_updates_cluster::state_machine::commands::ChangeSettings;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;

use crate::http::call::{Call, node_name};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::CLUSTER;
use crate::http::route::routes;

routes! {
    GET "/summary" Viewer "Get the cluster's overall status, each node's state and any current waits" summary;
    GET "/cluster" Viewer "Get the cluster's leader, voters and quorum status" show, query(CLUSTER);
    POST "/cluster/leader" Admin "Transfer leadership to another member" transfer;
    POST "/cluster/settings" Admin "Change cluster-wide settings" set;
    POST "/cluster/ca" Admin "Rotate the cluster's certificate authority" replace_ca;
}

async fn show(call: Call) -> Result<Cluster, Problem> {
    let digest: Option<bool> = call.query.parsed("digest", Kind::MalformedParameter)?;
    let state_read = call.read().await?;
    let core = &call.api.core;
    let replacing_ca = match state_read.state.head.ca_rotation {
        Some(_) => replacing_ca(&call).await,
        None => None,
    };
    let state = (digest == Some(true)).then(|| StateDigest::from_state(&state_read.state));
    Ok(Cluster {
        state,
        replacing_ca,
        ..Cluster::new(&state_read, core.consensus(), core.identity())
    })
}

/// Returns the progress of a CA rotation. It is taken from the leader's wait reasons, because only
/// the leader knows how far each member is.
async fn replacing_ca(call: &Call) -> Option<String> {
    let waits = call.before_deadline(call.api.core.explain()).await?.ok()?;
    let mut waits = waits.into_iter();
    let wait = waits.find(|wait| wait.code == REPLACING_CA)?;
    Some(wait.detail)
}

async fn summary(call: Call) -> Result<Summary, Problem> {
    let state_read = call.read().await?;
    let core = &call.api.core;
    let consensus = core.consensus();
    // A leader that has lost its majority still considers itself leader for a while, so also check
    // when a quorum last acknowledged it.
    let quorum_ack_age = consensus.quorum_ack_age_ms;
    let has_quorum = quorum_ack_age.is_none_or(|age_ms| age_ms <= HEALTH_AGE_MAX.0);
    let identity = core.identity();
    // A removed member, or one with an outdated store, takes no part in Raft, so it cannot tell
    // that there is no leader.
    let has_leader = consensus.outdated
        || consensus.removed
        || consensus.halted.is_some()
        || consensus.leader.is_some() && has_quorum;
    let mut restored = Vec::new();
    if !consensus.outdated && !consensus.removed && consensus.halted.is_none() {
        restored.extend(consensus.restored.iter().map(restores::restored_peer));
    }
    // A wait is something that the cluster is waiting for, such as an unreachable host.
    let waits = match has_leader {
        true if consensus.removed => {
            let is_serving = core.readiness().database_ready;
            Some(vec![wait_reasons::removed(&identity.node, is_serving)])
        }
        true if consensus.halted.is_some() => consensus.halted.map(|wait| vec![wait]),
        // This member's store was replaced by an older copy. The leader would only report it as
        // unreachable.
        true if consensus.outdated => Some(vec![wait_reasons::outdated(&identity.node)]),
        true => call
            .before_deadline(core.explain())
            .await
            .and_then(Result::ok),
        false => None,
    };
    let mut waits = waits.unwrap_or_default();
    // The leader sees a restored member only as unreachable.
    waits.retain(|wait| {
        wait.code != "daemon_silent" || restored.iter().all(|it| it.subject != wait.subject)
    });
    waits.splice(..0, restored.iter().cloned());
    let removed_hosts = consensus.removed_hosts.iter();
    waits.extend(removed_hosts.map(|address| wait_reasons::removed_host_running(address)));
    let inputs = SummaryInputs {
        cluster: identity.cluster,
        // Without a leader, this queries each host directly, for at most a second.
        hosts: core.hosts().await,
        waits,
        has_leader,
        peer_error: consensus.lost,
        wall_ms: core.wall_ms(),
    };
    let expiries = core.certificate_expiries();
    let mut summary = Summary::new(&state_read, inputs);
    if !has_leader {
        summary.waits.extend(restored);
    }
    let mut summary = expiries.annotate(summary, core.wall_ms());
    name_shared_instances(&state_read.state, &mut summary.waits);
    Ok(summary)
}

async fn set(call: Call, body: SettingsRequest) -> Result<WriteOutcome, Problem> {
    let change = ChangeSettings {
        url_allow: body.url_allow,
        release_source: body.release_source,
        voters_max: body.max_voters,
        approvals: body.approvals,
        snapshot_every: body.snapshot_every,
        snapshot_approvals: body.snapshot_approvals,
    };
    Ok(call.submit(change).await?.into())
}

async fn replace_ca(call: Call, body: ReplaceCa) -> Result<WriteOutcome, Problem> {
    let (core, actor) = (&call.api.core, call.principal.clone());
    // `Principal::Host` connected through the local control socket, so nothing crossed the network.
    let is_plaintext =
        !matches!(actor, Principal::Host { .. }) && core.identity().insecure_plaintext;
    if body.ca.is_some() && is_plaintext {
        let why = "the CA's private key was sent in plaintext; use TLS or the control socket on a member's host".to_owned();
        return Err(Refusal::CaNotReplaced { why }.into());
    }
    let imported_ca = body.ca.map(|key_pair| (key_pair.certificate, key_pair.key));
    let started = core.rotate_ca(actor, call.reason.clone(), imported_ca);
    Ok(started.await?.into())
}

async fn transfer(call: Call, body: TransferLeaderRequest) -> Result<WriteOutcome, Problem> {
    let to = node_name(&body.to)?;
    let (core, actor) = (&call.api.core, call.principal.clone());
    let transferred = core.transfer_leader(actor, call.reason.clone(), to);
    Ok(transferred.await?.into())
}
