//! Prepares a node for an operator to stop it or reboot its host at any time. When the operator drains the
//! node, `prepare` runs these steps at the end of the drain:
//!
//! 1. `check_stop` refuses if a stop would lose data that `--accept-loss` (the *consent*) does not
//!    cover. It includes a trial of the database's next start.
//! 2. `store_writes` starts the listener, which stores the peers' writes while the database is down.
//! 3. `export` saves the secrets, which Aegis forgets when it restarts, and lists what a reboot
//!    still loses.
//!
//! A plan that restores a database backup also drains and stops the database. For such a plan,
//! `prepare_restore` only checks the consent and exports the secrets.

use std::time::Duration;

use aegis_updates_host_database::Peer;
use aegis_updates_host_os::is_local_address;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::{Consent, Finding, Objection};
use aegis_updates_model::plans::data_policy::{DataPolicy, REPLICATED_WRITES};
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_node::data::procedure::{self, RebootNote};
use aegis_updates_node::host_machine::{DataOutcome, EffectOutput, Failure, FailureKind};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Protector;
use super::peers::{replicates, resolve_one};
use super::session::Session;
use super::site::Site;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the steps at the top of this file within `time_limit`, and returns their notes for the
/// operator.
pub(crate) async fn prepare(
    protector: &Protector,
    time_limit: Millis,
) -> Result<EffectOutput, Failure> {
    // If the database has refused the daemon's login, try it again, because the operator may have
    // corrected the credentials since.
    if let Ok(aegis) = protector.site.adapter.as_aegis() {
        aegis.retry_login();
    }
    let intent = protector.site.link.applied().and_then(|it| it.intent);
    // If the plan restores a database backup, this is the binary that will start on it.
    let restore_target = intent
        .as_ref()
        .filter(|it| it.backup_to_restore.is_some())
        .and_then(|it| it.goal.target_binary())
        .map(|binary| binary.digest);
    let policy = intent.and_then(|it| it.data_policy).unwrap_or_default();
    let steps = async {
        match restore_target {
            Some(target) => Box::pin(prepare_restore(protector, target)).await,
            None => prepare_stop(protector, &policy, time_limit.as_duration() / 2).await,
        }
    };
    let Ok(prepared) = timeout(time_limit.as_duration(), steps).await else {
        let why = DataError::failed(format!("timed out after {time_limit}"));
        return Err(export_failure(why));
    };
    prepared
}

async fn prepare_stop(
    protector: &Protector,
    policy: &DataPolicy,
    trial_limit: Duration,
) -> Result<EffectOutput, Failure> {
    let (accepted_losses, unrehearsed) = Box::pin(rehearse_stop(protector, policy, trial_limit))
        .await
        .map_err(check_failure)?;
    let holds_writes = Box::pin(store_writes(protector, policy))
        .await
        .map_err(check_failure)?;
    if !may_hold_secrets(&protector.site).await {
        return Ok(EffectOutput::Nothing);
    }
    let mut outcome = export(protector).await.map_err(export_failure)?;
    outcome.protection.holds_writes = holds_writes;
    outcome
        .notes
        .extend(accepted_losses.iter().map(NodeFinding::from));
    if let Some(note) = unrehearsed {
        outcome.outlook = outcome.outlook.max(Some(note.outlook()));
        outcome.notes.push(NodeFinding::notice(note));
    }
    Ok(EffectOutput::Data(outcome))
}

/// Runs `check_stop` with a trial. A host must be drainable even if it lacks the memory or the time for a
/// trial, so this then decides without one, and also returns a note with the cause.
async fn rehearse_stop(
    protector: &Protector,
    policy: &DataPolicy,
    limit: Duration,
) -> Result<(Vec<Finding>, Option<RebootNote>), Objection> {
    let why = match timeout(limit, check_stop(protector, policy)).await {
        Ok(Err(Objection::NotRehearsed(why))) => why,
        Ok(Err(failure @ Objection::DoesNotStart { .. })) => DataError::failed(failure.to_string()),
        Ok(decided) => return Ok((decided?, None)),
        Err(_) => DataError::failed(format!("it took over {}s", limit.as_secs())),
    };
    let findings = check_stop_without_trial(protector, policy).await?;
    Ok((findings, Some(RebootNote::NotRehearsed(why))))
}

/// Checks the consent and exports the secrets, before a database backup is restored. `target` is the
/// binary that will start on that backup.
async fn prepare_restore(protector: &Protector, target: Digest) -> Result<EffectOutput, Failure> {
    if !may_hold_secrets(&protector.site).await {
        return Ok(EffectOutput::Nothing);
    }
    let mut findings = Box::pin(check_restore(protector, target)).await?;
    let export =
        async { procedure::export_for_reboot(&mut Session::begin(protector).await?).await };
    let notes = Box::pin(export).await.map_err(export_failure)?;
    // Keep only the notes about the export itself. The other notes warn of losses, and `findings` already
    // lists the losses that the operator has accepted for this restore.
    findings.extend(notes.into_iter().filter_map(|note| match note {
        RebootNote::Exported(export) => Some(Finding::WillCarry(export)),
        RebootNote::SettingsNotExported(why) => Some(Finding::SettingsNotExported(why)),
        _ => None,
    }));
    Ok(EffectOutput::Data(DataOutcome::from_findings(&findings)))
}

/// Decides whether the plan may stop the database to restore a backup for the binary `target`, and
/// returns the losses that the operator has accepted. Staging also calls this, so that a refusal comes
/// before any node is restored.
pub(crate) async fn check_restore(
    protector: &Protector,
    target: Digest,
) -> Result<Vec<Finding>, Objection> {
    if !may_hold_secrets(&protector.site).await {
        return Ok(Vec::new());
    }
    let intent = protector.site.link.applied().and_then(|it| it.intent);
    let policy = intent.and_then(|it| it.data_policy).unwrap_or_default();
    let mut session = Session::begin_without_adopting(protector).await?;
    procedure::check_backup_restore(&mut session, &policy, target).await
}

/// Whether the database may have secrets to export. If not, the checks and the export in this file are
/// skipped. That is the case for a database other than Aegis, and for an Aegis that is known to lack the
/// API routes for counting its records, which the checks and the export rely on.
async fn may_hold_secrets(site: &Site) -> bool {
    site.adapter.as_aegis().is_ok() && site.adapter.is_countable().await != Some(false)
}

/// Converts an `Objection`, the reason why a check forbids the stop, to a failure of the drain.
///
/// If the database is already unhealthy, its drain continues despite a failure, unless the failure has
/// `is_refusal` set. Even such a node must not miss replicated writes without the operator's consent, so
/// this function sets the flag for that objection.
fn check_failure(objection: Objection) -> Failure {
    let misses_writes = matches!(objection, Objection::WouldMissWrites { .. });
    let mut failure = Failure::from(objection);
    failure.is_refusal |= misses_writes;
    failure
}

fn export_failure(why: DataError) -> Failure {
    let kind = if why.is_disk_full() {
        FailureKind::DiskFull
    } else {
        FailureKind::Transient
    };
    Failure::new(kind, format!("the export of the secrets failed: {why}"))
}

/// Decides whether an operator may stop the database, and returns the losses that `policy` accepts.
async fn check_stop(protector: &Protector, policy: &DataPolicy) -> Result<Vec<Finding>, Objection> {
    if !may_hold_secrets(&protector.site).await {
        return Ok(Vec::new());
    }
    let mut session = Session::begin_without_adopting(protector).await?;
    procedure::check_stop(&mut session, policy).await
}

/// Like `check_stop`, but quick enough for a drain's preview.
pub(crate) async fn check_stop_without_trial(
    protector: &Protector,
    policy: &DataPolicy,
) -> Result<Vec<Finding>, Objection> {
    let policy = DataPolicy {
        skip_rehearsal: true,
        ..policy.clone()
    };
    Box::pin(check_stop(protector, &policy)).await
}

/// Starts the listener if peers replicate to the node, and returns whether it runs. If the listener
/// cannot start, the node would miss writes, so the drain fails unless `policy` accepts that loss.
async fn store_writes(protector: &Protector, policy: &DataPolicy) -> Result<bool, Objection> {
    // The listener works only for Aegis. Another database may receive its peers' writes on a port that the
    // daemon does not know.
    if !protector.site.adapter.can_refuse_clients() {
        return Ok(false);
    }
    match protector.standby.cover_drain().await {
        Ok(is_running) => Ok(is_running),
        Err(why) => match Consent::check_model(policy, REPLICATED_WRITES) {
            Ok(()) => Ok(false),
            Err(consent) => Err(Objection::WouldMissWrites { why, consent }),
        },
    }
}

/// Exports the secrets, and returns the notes that tell the operator what a reboot keeps and loses.
async fn export(protector: &Protector) -> Result<DataOutcome, DataError> {
    let mut session = Session::begin(protector).await?;
    let mut reboot_notes = procedure::export_for_reboot(&mut session).await?;
    reboot_notes.extend(notes_about_peers(protector).await);
    let mut notes = Vec::from_iter(reboot_notes.iter().map(NodeFinding::notice));

    // Aegis forgets some kinds of data at any restart, and the host cannot export them.
    let mut forgotten = session.find_unprotected().await;
    forgotten.retain(|it| matches!(it, Finding::Forgotten(_)));
    notes.extend(forgotten.iter().map(NodeFinding::from));

    if protector.site.strands_writes().await {
        notes.push(NodeFinding::strands_writes());
    }
    Ok(DataOutcome {
        notes,
        outlook: reboot_notes.iter().map(RebootNote::outlook).max(),
        ..DataOutcome::default()
    })
}

/// Returns the warnings about the writes of the peers on other hosts, and about the data of the peers on this
/// host (the *neighbors*), which a reboot stops too.
async fn notes_about_peers(protector: &Protector) -> Vec<RebootNote> {
    let site = &protector.site;
    let mut notes = Vec::new();
    let neighbors = nodes_on_this_host(site).await;

    // A reboot stops the listener too, so this node will miss the writes of a peer on another host.
    let has_remote_peer = neighbors.len() < site.link.peers().len();
    let assumed_if_unreachable = true;
    if has_remote_peer && replicates(site, assumed_if_unreachable).await {
        notes.push(RebootNote::ReplicatedWrites);
    }
    // This drain does not export the neighbors' secrets.
    if !neighbors.is_empty() && !protector.secrets.exports_at_shutdown() {
        let names = neighbors.iter().map(|peer| peer.name.clone());
        notes.push(RebootNote::SharedHost(names.collect()));
    }
    // A reboot erases the data of a neighbor that has no data directory.
    let checks = neighbors.into_iter().map(|peer| async move {
        let is_in_memory = site.link.is_in_memory(&peer).await;
        RebootNote::of_neighbor(peer.name, is_in_memory)
    });
    notes.extend(join_all(checks).await.into_iter().flatten());
    notes
}

/// Returns the peers whose address belongs to this machine. A peer whose name does not resolve in time counts
/// as remote.
async fn nodes_on_this_host(site: &Site) -> Vec<Peer> {
    let lookups = site.link.peers().into_iter().map(|peer| async move {
        match timeout(RESOLVE_TIMEOUT, resolve_one(&peer.address)).await {
            Ok(Ok(address)) if is_local_address(address.ip()) => Some(peer),
            _ => None,
        }
    });
    join_all(lookups).await.into_iter().flatten().collect()
}
