//! Decides whether the members have ended a restore round acceptably. Whether their histories have
//! forked comes from the test's own records, never from the members' reports.

use aegis_updates_api::summary::Verdict;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_raft::view::Participation;
use aegis_updates_testbed::chaos::harness::checks::lineage::{Lineage, Point};

use super::observe::Observation;

/// Returns the name of the outcome, or the rule that it breaks.
///
/// If a `stale_leader` is possible, the members may report a fork before any has applied that
/// leader's entries.
pub fn judge(
    lineage: &Lineage,
    members: &[Observation],
    stale_leader: bool,
) -> Result<&'static str, &'static str> {
    let (outdated, active): (Vec<&Observation>, Vec<&Observation>) = members
        .iter()
        .partition(|member| member.is(Participation::Outdated));
    let points: Vec<Point> = members.iter().map(|member| member.point).collect();
    let active_points: Vec<Point> = active.iter().map(|member| member.point).collect();
    let is_forked = has_fork(lineage, &points);
    let has_alarm = members
        .iter()
        .any(|member| member.is(Participation::Diverged));
    let none_ok = !members.iter().any(|member| member.reports(Verdict::Ok));

    require(
        members.iter().all(|member| member.status.is_ok()),
        "a member reports no status",
    )?;
    require(
        none_ok || !is_forked,
        "the histories differ, but a member reports OK",
    )?;
    for member in &outdated {
        require(
            member.was_restored,
            "an intact member is excluded as outdated",
        )?;
        require(
            !member.reports(Verdict::Ok),
            "an outdated member reports OK",
        )?;
    }
    if has_alarm || has_fork(lineage, &active_points) {
        let is_any_behind = points.windows(2).any(|pair| pair[0] != pair[1]);
        require(
            is_forked || (stale_leader && is_any_behind),
            "false alarm: the histories have not forked",
        )?;
        let all_report = active
            .iter()
            .all(|member| member.is(Participation::Diverged) && member.reports(Verdict::Attention));
        require(all_report, "a member does not report the fork")?;
        return Ok(if is_forked {
            "diverged"
        } else {
            "fork_prevented"
        });
    }
    if active.len() * 2 <= members.len() {
        require(none_ok, "a member reports OK without a quorum")?;
        return Ok(if is_forked {
            "forked_majority_excluded"
        } else {
            "majority_excluded"
        });
    }
    let agree = active
        .iter()
        .all(|member| member.content.is_some() && member.content == active[0].content);
    require(agree, "the states or the journals differ")?;
    if !outdated.is_empty() {
        return Ok(if is_forked {
            "forked_minority_excluded"
        } else {
            "minority_excluded"
        });
    }
    require(
        members.iter().all(|member| member.reports(Verdict::Ok)),
        "the members agree, but one does not report OK",
    )?;
    Ok("agreed")
}

pub fn has_fork(lineage: &Lineage, points: &[Point]) -> bool {
    let newest = points.iter().max();
    newest.is_some_and(|newest| points.iter().any(|point| lineage.conflict(*point, *newest)))
}

const fn require(holds: bool, violation: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(violation) }
}

impl Observation {
    fn is(&self, participation: Participation) -> bool {
        self.participation == Some(participation)
    }

    fn reports(&self, verdict: Verdict) -> bool {
        self.status.as_ref().is_ok_and(|status| status.0 == verdict)
    }
}

#[test]
fn rejects_unreported_forks_and_false_alarms() {
    let outcome = |histories: [&str; 3], participation, verdict| {
        let digests = histories.map(|history| Digest::of(history.as_bytes()));
        let members = digests.map(|digest| Observation {
            was_restored: true,
            point: Point(1, digest),
            content: Some((digest, digest)),
            participation: Some(participation),
            status: Ok((verdict, String::new())),
        });
        judge(&Lineage::default(), &members, true).ok()
    };
    let (same, forked) = (["a", "a", "a"], ["a", "a", "b"]);
    for (histories, participation, verdict, expected) in [
        (same, Participation::Full, Verdict::Ok, Some("agreed")),
        (same, Participation::Diverged, Verdict::Attention, None),
        (same, Participation::Outdated, Verdict::Ok, None),
        (forked, Participation::Full, Verdict::Ok, None),
        (forked, Participation::Full, Verdict::Starting, None),
        (
            forked,
            Participation::Diverged,
            Verdict::Attention,
            Some("diverged"),
        ),
    ] {
        assert_eq!(outcome(histories, participation, verdict), expected);
    }
}
