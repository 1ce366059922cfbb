//! Tests the HTTP API and the CLI against a real Raft member that runs in the test process.
//!
//! This file tests every `Refusal`, the reason that the state machine gives for rejecting a
//! command. Each one is triggered through the interface of its declared `Audience`: the HTTP API,
//! the member listener, or an entry that the leader appends. A `Refusal` variant without a test
//! case does not compile.
//!
//! A rejection must leave the journal and the cluster state unchanged, except for the clock, the
//! applied index and the idempotency keys. The tests compare `Rig::fingerprint` to check this. The
//! last test covers the one exception, a broken invariant.
//!
//! A case is a function that prepares a cluster and returns it with the request that must be
//! rejected. The testbed crate provides `Rig`, which starts the member and brings its cluster to a
//! given stage.

mod backups;
mod cli;
mod client_rejections;
mod command_sweep;
mod edits;
mod encodings;
mod failed_writes;
mod growth;
mod in_memory;
mod join_retries;
mod leader_rejections;
mod listeners;
mod member_rejections;
mod node_data;
mod operations;
mod outcomes;
mod replacement;
mod request_errors;
mod rollback;
mod safety_checks;
mod sample_commands;
mod scopes;
mod screenshots;
mod signed_restrictions;
mod split_cluster;
mod state_snapshots;
mod test_peer;
mod watchers;

use aegis_updates_cluster::state_machine::refusal::{Audience, Refusal};
use aegis_updates_server::testing::rejection_status;
use aegis_updates_testbed::in_process::rig::Rig;
use aegis_updates_testbed::in_process::{fixtures, rig};
use serde_json::{Value, json};

/// Generates one test per `Refusal` variant. Each row names the variant, its HTTP status (in the
/// `http` group only) and its case function.
macro_rules! refusals {
    (
        http { $($(#[$attribute:meta])* $http:ident $status:literal $http_case:ident,)* }
        member { $($member:ident $member_case:ident,)* }
        internal { $($internal:ident $internal_case:ident,)* }
    ) => {
        /// Returns the party that the table expects to receive this rejection. The match is
        /// exhaustive, so an unlisted variant fails the build.
        const fn listed(refusal: &Refusal) -> Audience {
            match refusal {
                $(Refusal::$http { .. } => Audience::Client,)*
                $(Refusal::$member { .. } => Audience::Member,)*
                $(Refusal::$internal { .. } => Audience::Leader,)*
            }
        }

        mod over_http {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn $http_case() {
                let case = crate::client_rejections::$http_case().await;
                crate::over_http(stringify!($http), $status, case).await;
            })*
        }

        mod by_members {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $member_case() {
                let case = crate::member_rejections::$member_case().await;
                crate::by_a_member(stringify!($member), case).await;
            })*
        }

        mod inside {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $internal_case() {
                let case = crate::leader_rejections::$internal_case().await;
                crate::inside(stringify!($internal), case).await;
            })*
        }
    };
}

refusals! {
    http {
        UnknownPlan 404 unknown_plan,
        UnknownNode 404 unknown_node,
        EmptyNodes 422 empty_nodes,
        NotInPlan 404 not_in_plan,
        UrlNotAllowed 422 url_not_allowed,
        Downgrade 422 downgrade,
        TooFar 422 too_far,
        BreakingChange 422 breaking_change,
        NodeBusy 422 node_busy,
        QuorumUnsafe 422 quorum_unsafe,
        WindowTooShort 422 window_too_short,
        GateNeeded 422 gate_needed,
        NoSecondNode 422 no_second_node,
        NotArmed 409 not_armed,
        Drift 422 drift,
        PlanLive 409 plan_live,
        WrongStatus 409 wrong_status,
        WrongNodeStatus 422 wrong_node_status,
        NotReady 409 not_ready,
        NotApproved 409 not_approved,
        NotAnApprover 403 not_an_approver,
        TooFewApprovers 422 too_few_approvers,
        RevisionMismatch 412 revision_mismatch,
        TooManyPending 422 too_many_pending,
        DirectionNeeded 422 direction_needed,
        NothingToRollBack 422 nothing_to_roll_back,
        TookBack 422 took_back,
        PastNoReturn 409 past_no_return,
        NoBackup 422 no_backup,
        RolledAgain 409 rolled_again,
        WayBackNeeded 422 way_back_needed,
        EpochFenced 409 epoch_fenced,
        PreviewOutdated 412 preview_outdated,
        HostHeard 422 host_heard,
        HostUp 409 host_up,
        PermitOpen 422 begin_open,
        NoSlot 422 no_slot,
        NotDrained 409 not_drained,
        KeyReused 422 key_reused,
        #[ignore = "fills a table to its limit: cargo xtask test --real"]
        RequestTableFull 429 request_table_full,
        TokenExists 422 token_exists,
        UnknownToken 404 unknown_token,
        #[ignore = "fills a table to its limit: cargo xtask test --real"]
        TooManyTokens 422 too_many_tokens,
        ReasonTooLong 400 reason_too_long,
        MembershipChanging 422 membership_changing,
        SlotHeld 422 slot_held,
        WouldLoseQuorum 422 would_lose_quorum,
        VotersFull 422 voters_full,
        ClusterVersion 409 cluster_version,
        CaNotReplaced 422 ca_not_replaced,
        WriterFenced 423 writer_fenced,
        UnknownSnapshot 404 unknown_snapshot,
        NotExported 422 not_exported,
        NotNew 409 not_new,
        NoAdmin 422 no_admin,
        TooFewSignatures 403 too_few_signatures,
        NoRecords 422 no_records,
        UnknownScope 404 unknown_scope,
        HeldByOthers 409 held_by_others,
        BegunWithOtherFile 409 begun_with_other_file,
        NothingFetched 422 nothing_fetched,
        NoneLabelled 422 none_labelled,
        TooManyLabels 422 too_many_labels,
        NotRotated 422 not_rotated,
        TokenOfAnother 403 token_of_another,
        NoApproverToken 422 no_approver_token,
        OldEpoch 422 old_epoch,
        TooManySnapshots 422 too_many_snapshots,
        SnapshotApprovalsOutOfRange 422 snapshot_approvals_out_of_range,
        SnapshotVotersUnreachable 409 snapshot_voters_unreachable,
        NoRepository 409 no_repository,
        MetadataTooLarge 422 metadata_too_large,
        Quarantined 422 quarantined,
        Revoked 422 revoked,
        NotQuarantined 404 not_quarantined,
    }
    member {
        NotFormed not_formed,
        MakerUnknown maker_unknown,
        AlreadyFormed already_formed,
        BadJoinToken bad_join_token,
        NameTaken name_taken,
        AddressTaken address_taken,
        TooManyNodes too_many_nodes,
        StaleGeneration stale_generation,
        StaleReport stale_report,
        ForeignReport foreign_report,
        PermitAnswered permit_answered,
        PermitOutOfOrder begin_out_of_order,
        NotInStep not_in_step,
        PermitRepeated begin_repeated,
        PlanNotInProgress plan_not_in_progress,
        GrantOfOldTerm take_of_old_term,
        GrantTooOld take_too_old,
    }
    internal {
        TermNotOpen term_not_open,
        TermAlreadyOpen term_already_open,
        NotTheLeader not_the_leader,
        TokenRevoked token_revoked,
        StaleDecision stale_decision,
        GateShut gate_shut,
        MembershipNotOpen membership_not_open,
        Internal internal,
    }
}

/// Sends a case's request to the HTTP API, and checks the error response and that nothing changed.
async fn over_http(variant: &str, status: u16, (rig, request): client_rejections::Case) {
    let before = rig.fingerprint();
    let response = request.send(&rig.api).await;
    let body = response.json();
    assert_eq!(rig.fingerprint(), before, "{variant}: {body}");
    let refusal = parse_refusal(variant, &body["details"]);
    assert_refusal(variant, &refusal, Audience::Client);
    assert_eq!(response.status, status, "{body}");
    assert_eq!(rejection_status(refusal.kind()).as_u16(), status);
    assert_eq!(body["success"], json!(false));
    assert_eq!(body["code"], json!(refusal.code()));
    assert_eq!(body["error"], json!(refusal.to_string()));
    assert_eq!(body["remedy"], json!(refusal.remedy()));
    rig.shutdown().await;
}

/// Sends a case's request as a member or a joining node, and checks the rejection and that nothing
/// changed.
async fn by_a_member(variant: &str, (rig, request): member_rejections::Case) {
    let before = rig.fingerprint();
    let refusal = request.send(&rig).await;
    assert_eq!(rig.fingerprint(), before, "{refusal:?}");
    assert_refusal(variant, &refusal, Audience::Member);
    rig.shutdown().await;
}

/// Appends a case's entry directly to the log, and checks the rejection and that nothing changed.
async fn inside(variant: &str, (rig, entry): leader_rejections::Case) {
    let before = rig.fingerprint();
    let outcome = rig.append_bytes(entry).await;
    assert_eq!(rig.fingerprint(), before, "{outcome:?}");
    let refusal = outcome.expect_err("a refusal");
    assert_refusal(variant, &refusal, Audience::Leader);
    rig.shutdown().await;
}

/// Asserts that the rejection is the expected variant, declares the expected recipient, and has a
/// message and a remedy.
fn assert_refusal(variant: &str, refusal: &Refusal, audience: Audience) {
    let debug_text = format!("{refusal:?}");
    assert_eq!(
        debug_text.split([' ', '{']).next(),
        Some(variant),
        "{debug_text}"
    );
    assert_eq!(refusal.met_by(), audience);
    assert_eq!(listed(refusal), audience);
    assert_ne!(
        refusal.to_string(),
        refusal.code(),
        "the rejection has no message"
    );
    assert!(!refusal.remedy().is_empty());
}

/// Rebuilds the `Refusal` from the `details` field of an error response.
fn parse_refusal(variant: &str, details: &Value) -> Refusal {
    let tag = snake_case(variant);
    let tagged_value = match details.as_object() {
        Some(fields) if fields.is_empty() => json!(tag),
        _ => json!({ tag: details }),
    };
    serde_json::from_value(tagged_value)
        .unwrap_or_else(|error| panic!("{variant} in {details}: {error}"))
}

fn snake_case(variant: &str) -> String {
    let mut text = String::new();
    for letter in variant.chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

/// A broken internal invariant is the only rejection with side effects: it records an alarm in the
/// journal and pauses the active plan.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_invariant_records_alarm_and_pauses_plan() {
    use aegis_updates_cluster::journal::fact::Fact;
    use aegis_updates_cluster::state_machine::commands::Command;
    use aegis_updates_model::fleet::observation::{IntentResult, Report};

    // The nodes report `Staged` without first reporting their rollback target. The grant, which is
    // the leader's decision to update a node, requires that target.
    let rig = Rig::running().await;
    for number in 1..=3 {
        let staged = Report::Finished {
            outcome: IntentResult::Staged,
            used_restart_permit: false,
        };
        rig.commit_report(number, fixtures::healthy_database(), staged)
            .await;
    }
    let records_before = rig.journal().await.len();
    let grant = Command::Grant(rig.grant(2, &[1, 2, 3]));
    let result = rig.try_apply(rig::ME, grant).await;
    assert!(
        matches!(result, Err(Refusal::Internal { .. })),
        "{result:?}"
    );
    let journal = rig.journal().await;
    let new_facts: Vec<_> = journal[records_before..]
        .iter()
        .map(|record| &record.fact)
        .collect();
    assert!(
        matches!(new_facts[..], [Fact::Alarm { .. }, Fact::PlanStatus { .. }]),
        "{new_facts:?}"
    );
    let plan_status = rig.state().plans[&fixtures::PLAN].status.name();
    assert_eq!(plan_status, "Paused");
    rig.shutdown().await;
}
