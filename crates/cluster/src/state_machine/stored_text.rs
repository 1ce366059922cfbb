//! Messages that `apply` stores in the cluster state or the journal, by cluster version.
//!
//! Every member computes these strings and hashes them into its journal chain and state digest.
//! During an upgrade, old and new daemons apply the same entries. If their wording differed by one
//! byte, their journals and state snapshots would no longer match.
//!
//! **Never edit the wording of a released cluster version.** To reword a message, add the new text
//! under a new cluster version. The version is raised only once every member supports it.
//!
//! The rule also covers stored text that is not in this table because it is the same in every
//! version, and whatever is formatted into it: `format_names`, `format_duration`, the actor names
//! from `journal::record`, `redact_url`, `Digest::short`, `Deadlines::changes`, and the names
//! of statuses, steps, failure classes, roles and labels. Never store the `Display` output of a
//! `Refusal`, `BlockedGate` or `Quarantine`, which may change in any release.
//!
//! `tests/simulation/stored_text` replays recorded logs to check version 1.

use std::fmt::Display;

use aegis_updates_model::base::version::Cluster;
use aegis_updates_model::releases::quarantine::{Cause, Quarantine};

use super::state::State;

/// Formats stored messages in the wording of one cluster version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredText(Cluster);

impl State {
    pub(crate) const fn stored_text(&self) -> StoredText {
        StoredText(self.head.version)
    }
}

/// Declares one `StoredText` method per message. `v1` is the frozen wording of cluster version 1,
/// and `v2` is the current wording.
macro_rules! messages {
    ($($visibility:vis $name:ident($($argument:ident),*) { v1: $v1:literal, v2: $v2:literal, })*) => {
        impl StoredText {
            $($visibility fn $name(self, $($argument: impl Display),*) -> String {
                if self.0 >= Cluster::SECOND {
format_args!($v2).to_string()
} else {
format_args!($v1).to_string()
}
            })*
        }
    };
}

messages! {
    // Why a plan paused, failed or rolled back.
    pub(crate) alarm(detail) {
        v1: "an alarm: {detail}",
        v2: "internal error: {detail}",
    }
    pub(crate) paused_by(actor) {
        v1: "{actor} paused it",
        v2: "{actor} paused the plan",
    }
    pub(crate) hard_fork_stopped() {
        v1: "somebody stopped it",
        v2: "an operator stopped the plan",
    }
    pub(crate) cancel_timed_out() {
        v1: "cancelled; a host in hand did not answer",
        v2: "cancelled; a host with an update in progress did not respond",
    }
    pub(crate) canary_healthy(node) {
        v1: "{node} went first, and is well",
        v2: "canary {node} is healthy",
    }
    pub(crate) canaries_healthy(nodes) {
        v1: "{nodes} went first, and are well",
        v2: "canaries {nodes} are healthy",
    }
    pub(crate) release_quarantined(version, why) {
        v1: "{version} is not rolled any more: {why}",
        v2: "{version} can no longer be rolled: {why}",
    }
    pub(crate) epoch_fenced(plan, made, now) {
        v1: "plan {plan} cannot begin any more: it was made in epoch {made}, and a change of members, administrators or trust, or `epoch advance`, has begun epoch {now}",
        v2: "plan {plan} can no longer start: the identity epoch advanced from {made} to {now}, either manually or because members, administrators or the trusted repository changed",
    }
    pub(crate) snapshot_failed(why) {
        v1: "its snapshot was not taken: {why}",
        v2: "the plan's state snapshot was aborted: {why}",
    }
    pub(crate) daemon_unreachable(node) {
        v1: "the daemon of {node} was silent",
        v2: "the daemon on {node} was unreachable",
    }
    pub(crate) handoff_failed() {
        v1: "leadership could not be handed over",
        v2: "failed to transfer leadership",
    }
    pub(crate) changed_externally(node, detail) {
        v1: "somebody else changed {node}: {detail}",
        v2: "{node} was changed outside aegis-updates: {detail}",
    }
    pub(crate) needs_operator(nodes) {
        v1: "an operator is needed at {nodes}",
        v2: "manual intervention is required on {nodes}",
    }
    pub(crate) still_on_new_settings() {
        v1: "with the new settings",
        v2: "still running with the new settings",
    }
    pub(crate) irreversible(why) {
        v1: "{why}; there is no way back from this release",
        v2: "{why}; cannot roll back because the release is irreversible",
    }
    pub(crate) rollback_loses_writes(why, nodes) {
        v1: "{why}; going back would give up what clients wrote on {nodes} since the update",
        v2: "{why}; a rollback would discard the writes made on {nodes} since the update",
    }

    // Quorum loss.
    pub(crate) rollback_notice(cause) {
        v1: "quorum was lost ({cause}); everything is taken back unless it is paused",
        v2: "quorum was lost ({cause}); all nodes will be rolled back unless the plan is paused",
    }
    pub(crate) leader_stalled() {
        v1: "its leader applied no entry",
        v2: "the leader applied no entry",
    }
    pub(crate) databases_unavailable(nodes) {
        v1: "databases do not serve: {nodes}",
        v2: "databases unavailable: {nodes}",
    }

    // Why a node failed or was skipped.
    pub(crate) binary_changed(digest) {
        v1: "it was updated, and is on {digest} again",
        v2: "its binary changed to {digest} after the update",
    }
    pub(crate) retry_superseded() {
        v1: "the plan turned before it was tried again",
        v2: "the rollback started before the node was retried",
    }
    pub(crate) host_unreachable() {
        v1: "its host does not answer",
        v2: "its host is unreachable",
    }
    pub(crate) unexpected_response(node, response) {
        v1: "{node} answered {response} to another goal",
        v2: "{node} reported `{response}`, which does not match the requested action",
    }
    pub(crate) update_unconfirmed() {
        v1: "the database is not healthy on the plan's binary and version",
        v2: "the database is unhealthy or is not running the target binary and version",
    }
    pub(crate) rollback_unconfirmed() {
        v1: "the database is not healthy on its rollback target and that version",
        v2: "the database is unhealthy or is not running the previous binary and version",
    }

    // Why a slot was freed.
    pub(crate) slot_freed_healthy() {
        v1: "the host answered and the database is healthy",
        v2: "the host responded and the database is healthy",
    }
    pub(crate) slot_freed_untouched() {
        v1: "the host answered and never touched the database",
        v2: "the host responded and did not change the database",
    }

    // Why a state snapshot was aborted.
    pub(crate) snapshot_aborted_by(actor) {
        v1: "{actor} gave it up",
        v2: "requested by {actor}",
    }
    pub(crate) snapshot_epoch_changed() {
        v1: "members or administrators changed meanwhile",
        v2: "members or administrators changed while it was in progress",
    }
    pub(crate) snapshot_cluster_busy() {
        v1: "the cluster was not quiet all the time",
        v2: "timed out waiting for the cluster to become idle",
    }
    pub(crate) snapshot_digest_mismatch() {
        v1: "the records are others than those for which it was proposed",
        v2: "the cluster state does not match the proposed digest",
    }
    pub(crate) snapshot_no_majority(voters, needed, responded) {
        v1: "of {voters} voting members {needed} had to hold the same records, and {responded} said anything",
        v2: "timed out waiting for {needed} of {voters} voters to report the same cluster state ({responded} responded)",
    }
    pub(crate) backup_timed_out(node) {
        v1: "the database of {node} made no backup in time",
        v2: "timed out waiting for the database backup on {node}",
    }
    pub(crate) backup_failed(node, why) {
        v1: "the database of {node} made no backup: {why}",
        v2: "the database backup on {node} failed: {why}",
    }

    // Why a release is quarantined.
    revoked(reason) {
        v1: "whoever signed it has revoked it: {reason}",
        v2: "its publisher has revoked it: {reason}",
    }
    quarantined_by(name, reason) {
        v1: "{name} put it into quarantine: {reason}",
        v2: "{name} quarantined it: {reason}",
    }
}

impl StoredText {
    /// Returns why a release is quarantined.
    pub(crate) fn quarantine(self, quarantine: &Quarantine) -> String {
        let reason = &quarantine.reason;
        match &quarantine.cause {
            Cause::Failed { plan } => format!("it failed in plan {plan}: {reason}"),
            Cause::Revoked => self.revoked(reason),
            Cause::Operator { name } => self.quarantined_by(name, reason),
        }
    }
}
