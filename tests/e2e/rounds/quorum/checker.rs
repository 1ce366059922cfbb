//! Finds the harm in a round, from the process table, etcd's API and the CLI's output.
//!
//! A round fails if two members are stopped at once, an acknowledged key lacks its value, a bad
//! release passes, or the advice does not lead to `OK` on one version. With the current profile and
//! a good release, a round also fails if a member stops after a fourth voter has been down for 8
//! seconds, unless the round has a partition. A quarantined good release fails a round too, except
//! after an alarm under the released profile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;

use super::members::Stop;
use super::round::WRONG_VERSION;
use super::script::{FaultKind, Profile, Script};
use crate::etcd::client;
use crate::profiles::etcd;
use crate::profiles::lab::NODES;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::harness::hosts::name;

/// How long the daemons may take to notice a new voter, and to finish a stop that they had begun.
const NOTICE_TIME: Duration = Duration::from_secs(8);

#[derive(Default)]
pub struct History {
    pub commands: Vec<CommandRun>,
    pub stops: Vec<Stop>,
    pub stopped_majority: Option<String>,
    /// The faults that took effect.
    pub injected: BTreeSet<String>,
    pub ended_faults: usize,
    /// When etcd had a fourth voter that was down.
    pub voter_absence: Range<Duration>,
    /// The version and the reason of every quarantine.
    pub quarantines: Vec<(String, String)>,
    /// The last status, if following the advice did not lead to a healthy cluster.
    pub dead_end: Option<String>,
}

pub async fn check(script: &Script, history: History, acknowledged: u64) -> Outcome {
    let lost_keys = match history.dead_end {
        None => lost_keys(acknowledged).await,
        Some(_) => None,
    };
    let roll = history.commands.iter().find(|run| run.is("roll")).unwrap();
    // A usage error would otherwise pass as a round without harm.
    assert_ne!(roll.exit_code, 2, "{}", roll.output);
    let bad_release_passed =
        script.reports_wrong_version && script.interruption.is_none() && roll.exit_code == 0;
    let mut covered = vec![
        format!("{:?}Profile", script.profile),
        format!("From{}", script.old_version),
        format!("RollExit{}", roll.exit_code),
    ];
    covered.extend(
        script
            .reports_wrong_version
            .then(|| "WrongVersion".to_owned()),
    );
    covered.extend(history.stops.iter().map(|_| "MemberStops".to_owned()));
    covered.extend(history.quarantines.iter().map(|_| "Quarantines".to_owned()));
    let findings = [
        (
            "BadReleasePassed",
            bad_release_passed.then(|| roll.line.clone()),
        ),
        (
            "GoodReleaseQuarantined",
            quarantined_good_release(script, &history),
        ),
        ("StoppedNeededVoter", stopped_needed_voter(script, &history)),
        ("StoppedMajority", history.stopped_majority),
        ("LostKeys", lost_keys),
        ("DeadEnd", history.dead_end),
    ];
    let harms = findings
        .into_iter()
        .filter_map(|(harm, example)| Some((harm.to_owned(), example?)));
    Outcome {
        harms: BTreeMap::from_iter(harms),
        faults: Vec::from_iter(history.injected),
        covered,
    }
}

async fn lost_keys(acknowledged: u64) -> Option<String> {
    assert!(acknowledged > 0, "no write was acknowledged");
    for node in NODES {
        let read = async || client::missing_keys(&etcd::address(node), acknowledged).await;
        let missing = wait_for(WAIT_TIMEOUT, "a healthy member can be read", read).await;
        if !missing.is_empty() {
            return Some(format!("{} lacks keys {missing:?}", name(node)));
        }
    }
    None
}

/// The only excuse is an alarm under the released profile, whose health probe then fails.
fn quarantined_good_release(script: &Script, history: &History) -> Option<String> {
    if script.profile == Profile::Released && history.injected.contains("Alarm") {
        return None;
    }
    let mut quarantines = history.quarantines.iter();
    let (version, why) = quarantines.find(|(version, _)| version != WRONG_VERSION)?;
    Some(format!("{version}: {why}"))
}

/// With one of four voters down, any stop costs etcd its quorum. The released profile cannot know
/// that, and a partition or a bad release leaves a failed member that may be restarted.
fn stopped_needed_voter(script: &Script, history: &History) -> Option<String> {
    let has_partition = script.has_fault(FaultKind::Partition);
    if script.profile == Profile::Released || script.reports_wrong_version || has_partition {
        return None;
    }
    let absence = &history.voter_absence;
    let stop = history.stops.iter().find(|stop| {
        let known_at = absence.start + NOTICE_TIME;
        (known_at..absence.end).contains(&stop.at)
    })?;
    Some(format!(
        "{} was stopped at {:.1?}",
        name(stop.node),
        stop.at
    ))
}

#[test]
fn quarantine_of_a_good_release_is_a_harm() {
    for (profile, fault, version, is_harm) in [
        (
            Profile::Current,
            FaultKind::RenewedCertificate,
            etcd::NEW,
            true,
        ),
        (
            Profile::Etcdctl,
            FaultKind::ChangedPassword,
            etcd::NEW,
            true,
        ),
        (Profile::Released, FaultKind::Partition, etcd::NEW, true),
        (Profile::Current, FaultKind::Alarm, etcd::NEW, true),
        (Profile::Released, FaultKind::Alarm, etcd::NEW, false),
        (Profile::Current, FaultKind::Alarm, WRONG_VERSION, false),
    ] {
        let script = Script {
            profile,
            ..Script::new(0)
        };
        let history = History {
            injected: BTreeSet::from([format!("{fault:?}")]),
            quarantines: vec![(version.to_owned(), String::new())],
            ..History::default()
        };
        let harm = quarantined_good_release(&script, &history);
        assert_eq!(harm.is_some(), is_harm, "{profile:?} {fault:?} {version}");
    }
}
