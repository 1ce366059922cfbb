//! Converts the state that an earlier cluster version stored. No other module of this crate knows
//! the older forms.
//!
//! The phrases here are copies of what released builds wrote, and never change.

use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::version::Cluster;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::plan::{self, Plan};
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::review::{REVIEW_PAUSE, Review, Risk};
use serde::{Deserialize, Serialize};

use crate::state_machine::persistence::HEAD_KEY;
use crate::state_machine::state::State;
use crate::state_machine::table::{Row, RowError, Stored, decode};

/// One part of the checkpoint that follows a conversion. It is stored until the last part arrives.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckpointPart {
    pub number: u64,
    pub bytes: Base64,
}

impl Row for CheckpointPart {
    type Key = u64;
    const KIND: &'static str = "checkpoint";

    fn key(&self) -> u64 {
        self.number
    }

    fn name(key: &u64) -> String {
        format!("{key:020}")
    }
}

/// Returns the cluster version of a row that records none.
pub(crate) const fn unrecorded_version() -> Cluster {
    Cluster(1)
}

/// Reads only the cluster version from a row, whose other fields may be unknown to this build.
pub(crate) fn row_version(key: &str, row: &[u8]) -> Result<Cluster, RowError> {
    #[derive(Deserialize)]
    struct VersionOnly {
        #[serde(default = "unrecorded_version")]
        version: Cluster,
    }
    decode::<VersionOnly>(key, row).map(|row| row.version)
}

/// Returns the cluster version of a stored state, or `None` if it has applied no entry.
pub fn stored_version(rows: &[Stored]) -> Result<Option<Cluster>, RowError> {
    let head = rows.iter().find(|(key, _)| key == HEAD_KEY.as_bytes());
    head.map(|(_, row)| row_version(HEAD_KEY, row)).transpose()
}

/// Fails for the state of a newer cluster version, whose rows this build could misread.
pub(crate) fn reject_newer(rows: &[Stored]) -> Result<(), RowError> {
    match stored_version(rows)? {
        Some(version) if version > Cluster::CURRENT => Err(RowError::NewerVersion(version)),
        _ => Ok(()),
    }
}

/// Adds what earlier cluster versions did not store. It changes no stored field, and repeating it
/// has no effect. The caller sets the version, and must write all rows again: a large plan may have
/// been stored as one row.
///
/// It goes by the rows and not by the state's version, because a cluster kept its rows when its
/// version was raised.
pub fn upgrade(state: &mut State) {
    for plan in state.plans.values_mut() {
        for progress in plan.nodes.values_mut() {
            let untyped = progress.data_notes.iter().skip(progress.data_kinds.len());
            let kinds = untyped.map(|text| finding_kind(text));
            progress.data_kinds.extend(kinds);
            progress.outlook = progress.outlook.or_else(|| outlook(progress));
            progress.is_skipped_while_down |= matches!(
                &progress.status,
                Status::Skipped { reason } if reason == "its host is marked down"
            );
        }
        add_reviews(plan);
    }
    // Versions 1 to 7 did not store the plan of a loss. An active plan must not hide one of its own.
    let with_losses = state.nodes.values().filter(|node| !node.losses.is_empty());
    let names = Vec::from_iter(with_losses.map(|node| node.name.clone()));
    for name in names {
        let plan = state.active_plan_of(&name).map(|plan| plan.id);
        if let Some(node) = state.nodes.get_mut(&name) {
            node.lost_in.extend(plan);
        }
    }
}

/// Recovers the reviews of a plan that is being rehearsed, or is paused for its review. Versions 1 to 7
/// stored one state for all risks, and only if the caller had requested a review.
fn add_reviews(plan: &mut Plan) {
    let is_paused = matches!(plan.status, plan::Status::Paused { .. });
    let review = if is_paused && plan.detail.as_deref() == Some(REVIEW_PAUSE) {
        Review::Open
    } else if plan.status.is_active() && !plan.all_staged() {
        Review::Due
    } else {
        return;
    };
    let notes = plan.nodes.values().flat_map(|node| &node.data_notes);
    for risk in Vec::from_iter(notes.filter_map(|text| risk_of(text))) {
        // Those versions did not check whether the machine was busy during the forecast.
        if review == Review::Open || risk == Risk::RollbackLoss {
            plan.reviews.entry(risk).or_insert(review);
        }
    }
}

/// Marks the findings for which a host of an earlier version requested a review, by setting `pause` in
/// its report. Returns whether there are any.
pub(crate) fn convert_review_request(findings: &mut [NodeFinding]) -> bool {
    for finding in findings.iter_mut() {
        if let Some(risk) = risk_of(&finding.text) {
            finding.kind = FindingKind::NeedsReview { risk };
        }
    }
    findings.iter().any(|it| risk_of(&it.text).is_some())
}

/// Recovers the risk that a note describes. A long note was stored without its end.
fn risk_of(text: &str) -> Option<Risk> {
    if text.starts_with("direct clients will wait for ") && text.contains("requests will fail") {
        return Some(Risk::RequestsWillFail);
    }
    let starts = [
        ("the old binary cannot read all that", Risk::RollbackLoss),
        ("the old binary does not start on", Risk::RollbackLoss),
    ];
    let found = starts.into_iter().find(|it| text.starts_with(it.0));
    found.map(|(_, risk)| risk)
}

/// Recovers the outlook, which versions 1 to 4 did not store, from a node's failure and its notes.
fn outlook(progress: &Progress) -> Option<Outlook> {
    let has_note = |prefix: &str| progress.data_notes.iter().any(|it| it.starts_with(prefix));
    if let Status::Failed { detail, .. } | Status::NeedsOperator { detail, .. } = &progress.status
        && detail.contains("the host will try to reinstall the binary that worked")
    {
        Some(Outlook::FallsBack)
    } else if has_note("a reboot ") {
        Some(Outlook::RebootMayLoseData)
    } else {
        has_note("exported ").then_some(Outlook::RebootKeepsData)
    }
}

/// Recovers a note's kind, which versions 1 to 6 did not store. An unknown note is shown in full.
fn finding_kind(text: &str) -> FindingKind {
    let between = |start: &str, end: &str| text.strip_prefix(start)?.strip_suffix(end);
    let number = |text: &str| text.split(' ').next()?.parse().ok();
    let details = [
        ("the new binary reports version ", ""),
        ("restarting on the old binary took under ", ""),
        ("found ", " to carry across the restart"),
        (
            "the old binary cannot read the ",
            ", so a rollback converts them",
        ),
        ("statements are steady: ", ""),
    ];
    let replayed = between("replicated writes stored and replayed: ", "");
    let held = between("clients were held for at most ", " s");
    if text == "checked after the restart" {
        FindingKind::Checked
    } else if let Some(export) = between("carried ", " across the restart") {
        let secrets = number(export).unwrap_or(0);
        FindingKind::Carried { secrets }
    } else if let Some(writes) = replayed.and_then(number) {
        FindingKind::Replayed { writes }
    } else if let Some(seconds) = held.and_then(number) {
        FindingKind::Held { seconds }
    } else if let Some(list) = between("a restart forgets: ", "") {
        let data = list.split(", ").map(str::to_owned).collect();
        FindingKind::Forgets { data }
    } else if text.starts_with("moved clients' writes stay on the other node") {
        FindingKind::StrandsWrites
    } else if details
        .iter()
        .any(|(start, end)| between(start, end).is_some())
    {
        FindingKind::Detail
    } else {
        FindingKind::Notice
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::failure::Class;
    use aegis_updates_model::data::status::{LossCause, LostData};
    use aegis_updates_model::fleet::observation::Report;
    use aegis_updates_model::plans::strategy::Strategy;

    use super::*;
    use crate::state_machine::commands::FormCluster;
    use crate::state_machine::persistence::{all_rows, restore};
    use crate::state_machine::table::{decode, encode};
    use crate::state_machine::test_log::{PLAN, TestCluster, form_cluster, name};

    /// Returns the progress of a node that was stored as `store` leaves it, after the upgrade.
    fn upgraded(store: impl FnOnce(&mut Progress)) -> Progress {
        let mut cluster = TestCluster::rolling(3, Strategy::default());
        store(cluster.plan().nodes.get_mut(&name(2)).unwrap());
        upgrade(&mut cluster.state);
        let rows = all_rows(&cluster.state).unwrap();
        upgrade(&mut cluster.state);
        assert_eq!(all_rows(&cluster.state).unwrap(), rows);
        cluster.progress(2).clone()
    }

    #[test]
    fn notes_get_their_kinds() {
        use FindingKind::*;
        let data = vec!["streams".to_owned(), "logins".to_owned()];
        for (text, kind) in [
            ("checked after the restart", Checked),
            (
                "carried 4 secrets across the restart",
                Carried { secrets: 4 },
            ),
            (
                "replicated writes stored and replayed: 3",
                Replayed { writes: 3 },
            ),
            ("clients were held for at most 2 s", Held { seconds: 2 }),
            ("a restart forgets: streams, logins", Forgets { data }),
            (
                "moved clients' writes stay on the other node",
                StrandsWrites,
            ),
            ("the new binary reports version 1.0.0", Detail),
            ("found 4 secrets to carry across the restart", Detail),
            ("the rehearsal was skipped", Notice),
        ] {
            let progress = upgraded(|it| it.data_notes = vec![text.to_owned()]);
            assert_eq!(progress.data_notes, [text]);
            assert_eq!(progress.data_kinds, [kind]);
        }
    }

    #[test]
    fn notes_and_failures_get_their_outlook() {
        let exported = "exported 4 secrets";
        for (notes, expected) in [
            (&[][..], None),
            (&[exported], Some(Outlook::RebootKeepsData)),
            (
                &[exported, "a reboot loses writes"],
                Some(Outlook::RebootMayLoseData),
            ),
        ] {
            let notes = notes.iter().map(ToString::to_string).collect();
            assert_eq!(upgraded(|it| it.data_notes = notes).outlook, expected);
        }
        let failed = Status::NeedsOperator {
            class: Class::HealthGateFailed,
            detail: "it exited; the host will try to reinstall the binary that worked".to_owned(),
        };
        let progress = upgraded(|it| it.status = failed);
        assert_eq!(progress.outlook, Some(Outlook::FallsBack));
    }

    #[test]
    fn skip_of_a_host_that_is_marked_down_is_flagged_until_its_retry() {
        let skipped = |reason: &str| {
            let reason = reason.to_owned();
            upgraded(|it| it.status = Status::Skipped { reason })
        };
        assert!(!skipped("skipped by an operator").is_skipped_while_down);
        let mut progress = skipped("its host is marked down");
        assert!(progress.is_skipped_while_down);
        progress.enter(Status::Pending, 0);
        assert!(!progress.is_skipped_while_down);
    }

    #[test]
    fn stored_types_outrank_the_text() {
        let progress = upgraded(|it| {
            it.data_notes = vec!["exported 4 secrets".to_owned()];
            it.data_kinds = vec![FindingKind::Detail];
            it.outlook = Some(Outlook::FallsBack);
        });
        assert_eq!(progress.data_kinds, [FindingKind::Detail]);
        assert_eq!(progress.outlook, Some(Outlook::FallsBack));
    }

    #[test]
    fn stored_loss_counts_against_the_active_plan() {
        let mut cluster = TestCluster::rolling(3, Strategy::default());
        cluster.node(2).losses = vec![LostData::new("vault", None, LossCause::Restart)];
        upgrade(&mut cluster.state);
        assert_eq!(cluster.node(2).lost_in, [PLAN].into());
        assert!(cluster.node(3).lost_in.is_empty());
    }

    const UNREADABLE: &str = "the old binary does not start on the new one's data, so a rollback would lose later changes to that data";

    #[test]
    fn stored_finding_is_reviewed_unless_the_plan_has_gone_on() {
        let upgraded = |mut cluster: TestCluster| {
            cluster.progress(2).data_notes = vec![UNREADABLE.to_owned()];
            upgrade(&mut cluster.state);
            cluster.plan().reviews.get(&Risk::RollbackLoss).copied()
        };
        let staging = TestCluster::staging(3, Strategy::default());
        assert_eq!(upgraded(staging), Some(Review::Due));
        let mut staged = TestCluster::rolling(3, Strategy::default());
        assert_eq!(upgraded(staged.fork()), None);
        staged.plan().pause(false).unwrap();
        staged.plan().detail = Some(REVIEW_PAUSE.to_owned());
        assert_eq!(upgraded(staged), Some(Review::Open));
    }

    #[test]
    fn earlier_request_for_a_review_is_not_a_full_write_store() {
        let mut cluster = TestCluster::staging(3, Strategy::default());
        let report = Report::data(vec![NodeFinding::notice(UNREADABLE)], true);
        cluster.report(2, report).unwrap();
        assert_eq!(cluster.status(), plan::Status::InProgress);
        assert_eq!(cluster.plan().reviews[&Risk::RollbackLoss], Review::Due);
    }

    #[test]
    fn large_plan_that_was_stored_as_one_row_loads() {
        let state = TestCluster::rolling(60, Strategy::default()).state;
        let rows = all_rows(&state).unwrap();
        let mut stored = rows.clone();
        stored.retain(|(key, _)| !key.starts_with(b"plan/"));
        let key = format!("plan/{:020}", PLAN.0);
        stored.push((key.into(), encode(&state.plans[&PLAN]).unwrap()));
        let loaded = restore(stored.into_iter()).unwrap();
        assert_eq!(all_rows(&loaded).unwrap(), rows);
    }

    #[test]
    fn formation_that_chose_a_version_decodes() {
        #[derive(serde::Serialize)]
        struct Stored {
            #[serde(flatten)]
            command: FormCluster,
            version: Cluster,
        }
        let stored = Stored {
            command: form_cluster(),
            version: Cluster(7),
        };
        let decoded: FormCluster = decode("entry", &encode(&stored).unwrap()).unwrap();
        assert_eq!(decoded, form_cluster());
    }
}
