//! Recovers causes from text that has no typed cause beside it.
//!
//! Such text comes from an older daemon, from a cluster below the version that stores the type, or from the state and the
//! journal, whose stored form is fixed. The phrases here are copies of what released builds wrote,
//! and never change. New code carries a type instead of adding to this module.

use std::ops::Range;

use crate::base::ids::PlanId;
use crate::base::text::{LOG_END, LOG_SEPARATOR, LOG_START};
use crate::forecast::HostCaution;
use crate::plans::data_policy::REVIEW_PAUSE;
use crate::plans::findings::FindingKind;
use crate::plans::outlook::Outlook;

/// The stored reason for skipping a node that is marked down. It serves as a code: the leader
/// includes only such a node in a rollback again when its host returns.
pub const MARKED_DOWN: &str = "its host is marked down";

/// The fallback for `Progress::outlook`, given a node's failure and its data notes.
pub fn outlook(detail: Option<&str>, notes: &[String]) -> Option<Outlook> {
    let has_note = |prefix: &str| notes.iter().any(|it| it.starts_with(prefix));
    let fallback = "the host will try to reinstall the binary that worked";
    if detail.is_some_and(|it| it.contains(fallback)) {
        Some(Outlook::FallsBack)
    } else if has_note("a reboot ") {
        Some(Outlook::RebootMayLoseData)
    } else {
        has_note("exported ").then_some(Outlook::RebootKeepsData)
    }
}

/// The fallback for `NodeFinding::kind`. Whatever is not recognized is shown in full.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn finding_kind(text: &str) -> FindingKind {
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

pub fn quotes_log(message: &str) -> bool {
    message.contains(LOG_START)
}

/// Splits a message into its text without any quoted log, and the lines of the first log.
pub fn split_log(message: &str) -> (String, Vec<&str>) {
    let (mut cause, mut log, mut rest) = (String::new(), Vec::new(), message);
    while let Some((before, quoted)) = rest.split_once(LOG_START) {
        cause.push_str(before.strip_suffix("; ").unwrap_or(before));
        // The message may have been truncated inside the quotation.
        let (lines, after) = quoted.split_once(LOG_END).unwrap_or((quoted, ""));
        if log.is_empty() {
            log.extend(lines.split(LOG_SEPARATOR));
        }
        rest = after;
    }
    (cause + rest, log)
}

/// The fallback for `Remarks::has_crashed`. A host quotes the log only after a crash.
pub fn has_crashed(unhealthy_reason: &str) -> bool {
    quotes_log(unhealthy_reason)
}

/// The fallback for `Remarks::awaits_unsealing`.
pub(crate) fn awaits_unsealing(problem: &str) -> bool {
    problem.starts_with("the vault is sealed since the restart. ")
}

const KEEPS_OUT: &str = "aegis-updates keeps clients out of this database";

/// The fallback for `Remarks::fence_cause`. Returns the part of a host's text that describes it.
pub(crate) fn fence_cause(text: &str) -> Option<&str> {
    text.get(text.find(KEEPS_OUT)?..)
}

/// The fallback for `Remarks::is_problem_passing`.
pub(crate) fn is_problem_passing(problem: &str) -> bool {
    matches!(
        problem.strip_prefix(KEEPS_OUT),
        Some(" until it responds" | " while it repeats the data checks, and then lets them in")
    )
}

/// The fallback for `DataStatus::rollback_needs_login`.
pub fn needs_login(refusal: &str) -> bool {
    refusal.contains("`database.credentials_file`")
}

/// The fallback for `PreviewNode::handover_warning`.
pub fn handover_warning(cautions: &[String]) -> Option<&String> {
    cautions
        .iter()
        .find(|it| it.contains(" is the database's primary: "))
}

/// The fallback for a daemon that sends its cautions as text.
pub fn host_caution(text: String) -> HostCaution {
    match text.starts_with("an upgrade also replaces") {
        true => HostCaution::SharedBinary(text),
        false => HostCaution::DataChecks(text),
    }
}

/// Returns whether a host's `Remarks::problem` only advises a downgrade of other nodes.
pub fn advises_downgrade(problem: &str) -> bool {
    problem.contains("would undo this node's rollback. To change it back, run")
}

/// The fallback for `PreviewNode::origin_failed`. Only an error from the origin names a URL.
pub fn is_origin_error(artifact_error: &str) -> bool {
    artifact_error.contains("://")
}

/// The fallback for `Preview::release_reused`.
pub fn is_release_reused(selected_by: &str) -> bool {
    selected_by.starts_with("plan ") || selected_by == "an earlier upload"
}

/// The fallback for `Help::resumes`.
pub fn resumed_plan(command: &str) -> Option<PlanId> {
    let arguments = command.strip_prefix("aegis-updates plan resume ")?;
    arguments.split(' ').next()?.parse().ok()
}

/// The fallback for `Help::rolls_back`.
pub fn is_rollback_command(command: &str) -> bool {
    command.split(' ').take(2).eq(["aegis-updates", "rollback"])
}

/// Splits a printed error into the released JSON fields `error` and `remedy`.
pub fn split_remedy(printed: &str) -> (&str, &str) {
    let (message, remedy) = printed.split_once("\n  help: ").unwrap_or((printed, ""));
    (message.strip_prefix("error: ").unwrap_or(message), remedy)
}

/// Returns the sentence for a plan's detail that is stored as a code, and any other detail as it is.
pub fn explain_code(detail: &str) -> String {
    if detail == REVIEW_PAUSE {
        return "the rehearsal found a risk that needs a review".to_owned();
    }
    let node = detail.strip_prefix("data_lost (");
    match node.and_then(|rest| rest.strip_suffix(')')) {
        Some(node) => format!("a loss of data was reported on {node}"),
        None => detail.to_owned(),
    }
}

/// Removes the announcement in `StoredText::rollback_notice` from a message, for display after the
/// notice period has ended.
pub fn without_rollback_notice(message: &str) -> String {
    message
        .replace("; everything is taken back unless it is paused", "")
        .replace(
            "; all nodes will be rolled back unless the plan is paused",
            "",
        )
}

/// Returns the failing check in a host's `Remarks::problem`, without its cause.
pub fn failing_check(problem: &str) -> &str {
    problem.split_once(": ").map_or(problem, |(check, _)| check)
}

/// Returns whether a message embeds the stored `cause`.
pub fn has_cause(message: &str, cause: &str) -> bool {
    message.contains(cause)
}

/// Removes the cause from a message, if the plan's stored detail has it too.
pub fn without_shared_cause<'a>(message: &'a str, plan_detail: &str) -> &'a str {
    match message.split_once(": ") {
        Some((subject, cause)) if has_cause(plan_detail, cause) => subject,
        _ => message,
    }
}

/// Finds the first run of clauses of at least `min_length` bytes that a `known` message has too. The
/// first clause names the subject, and never counts. The state and the journal store a node's failure
/// inside other messages, without marking it.
pub fn repeated_cause(message: &str, known: &[String], min_length: usize) -> Option<Range<usize>> {
    let mut ends = separators(message, &["; ", " (for "]);
    ends.push(message.len());
    let starts = separators(message, &[": ", "; "]).into_iter();
    starts.map(|at| at + ": ".len()).find_map(|start| {
        let is_known = |end: usize| {
            end >= start + min_length && known.iter().any(|it| has_cause(it, &message[start..end]))
        };
        let end = ends.iter().rfind(|end| is_known(**end))?;
        Some(start..*end)
    })
}

/// Returns the offsets of `patterns` outside commands and quoted logs.
fn separators(message: &str, patterns: &[&str]) -> Vec<usize> {
    let mut closing = None;
    let mut offsets = Vec::new();
    for (at, character) in message.char_indices() {
        match character {
            _ if closing.is_some() => closing = closing.filter(|it| *it != character),
            '`' => closing = Some('`'),
            '«' => closing = Some('»'),
            _ if message[at..].starts_with(": «") => {}
            _ if patterns.iter().any(|it| message[at..].starts_with(it)) => offsets.push(at),
            _ => {}
        }
    }
    offsets
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released leaders read these texts.
    #[test]
    fn typed_causes_are_sent_with_their_released_text() {
        use crate::data::shut_out::FenceCause::*;
        assert!(awaits_unsealing(crate::data::carry::AWAITS_UNSEALING));
        for cause in [
            DataMissing,
            RestoreIncomplete,
            Unverified,
            NoResponse,
            Checking,
        ] {
            let text = cause.to_string();
            assert_eq!(fence_cause(&format!("down; {text}")), Some(text.as_str()));
            assert_eq!(
                is_problem_passing(&text),
                matches!(cause, NoResponse | Checking)
            );
        }
    }
}
