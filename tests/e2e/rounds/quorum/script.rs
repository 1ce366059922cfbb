//! The choices that a seed makes for one round.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Profile | `deploy/etcd/config.toml`, or the previously released one, whose health probe fails under an alarm |
//! | Release | 3.4.15 or 3.3.15 to 3.4.16. It is good, or reports the wrong version |
//! | One or two faults | A `NOSPACE` alarm, a partitioned host, slow starts, a voter that has no daemon and is down, or a killed daemon |
//! | Credentials | Half of the seeds renew the members' certificates under a new CA, or change the probes' password. The daemons' files follow 0 or 10 s later. Rounds with a password always use `etcdctl.toml` |
//! | Operator | Runs `rollback`, `node retry`, `restart` or `plan cancel` at random, then follows the printed advice |

use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;

use crate::profiles::etcd::{OLD, OLD_MINOR};
use crate::profiles::lab::NODES;
use crate::rounds::data::pick;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    Current,
    /// It reads neither members nor alarms, and an alarm fails its health probe.
    Released,
    /// It logs in with a password.
    Etcdctl,
}

/// A point in the roll. If the roll skips it, the end of the roll counts.
#[derive(Debug, Clone, Copy)]
pub enum Moment {
    RollStarted,
    /// This many members have been stopped.
    Stopped(usize),
    /// The last of them responds again.
    Returned(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    Alarm,
    Partition,
    SlowStarts,
    AbsentVoter,
    KilledDaemon,
    RenewedCertificate,
    ChangedPassword,
}

#[derive(Debug, Clone, Copy)]
pub struct Fault {
    pub kind: FaultKind,
    pub moment: Moment,
    pub node: usize,
    pub duration: Duration,
}

#[derive(Debug)]
pub struct Script {
    pub profile: Profile,
    pub old_version: &'static str,
    pub reports_wrong_version: bool,
    pub on_node_failure: &'static str,
    pub faults: Vec<Fault>,
    /// A command that the operator runs during the roll.
    pub interruption: Option<(Moment, &'static str)>,
    /// A command that the operator runs after the roll.
    pub action: Option<&'static str>,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let profile = pick(random, &[Profile::Current, Profile::Released]);
        let reports_wrong_version = random.percent(25);
        // A bad release does not get past the first member.
        let stops = if reports_wrong_version { 1 } else { 3 };
        let interruption = (
            Moment::Returned(pick(random, &[1, 2])),
            pick(random, &["rollback", "plan cancel"]),
        );
        let action = pick(
            random,
            &[
                "rollback",
                "rollback",
                "node retry",
                "restart",
                "plan cancel",
            ],
        );
        let mut script = Self {
            profile: match std::env::var("QUORUM_PROFILE").as_deref() {
                Ok("current") => Profile::Current,
                Ok("released") => Profile::Released,
                Ok(other) => panic!("QUORUM_PROFILE must be current or released, not {other}"),
                Err(_) => profile,
            },
            old_version: pick(random, &[OLD, OLD_MINOR]),
            reports_wrong_version,
            on_node_failure: pick(random, &["rollback-node", "rollback-all", "pause"]),
            faults: choose_faults(random, stops),
            interruption: random.percent(25).then_some(interruption),
            action: random.percent(55).then_some(action),
        };
        // Outdated credentials matter most with a good release, which they could get quarantined.
        if random.percent(if reports_wrong_version { 25 } else { 80 }) {
            script.faults.push(choose_renewal(random, stops));
        }
        if script.has_fault(FaultKind::ChangedPassword) {
            // Every probe logs in, and etcd 3.3 cannot make the password hash cheap.
            (script.profile, script.old_version) = (Profile::Etcdctl, OLD);
        }
        script
    }

    pub fn has_fault(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }
}

fn choose_renewal(random: &mut Random, stops: usize) -> Fault {
    let count = stops.min(pick(random, &[1, 2, 3]));
    Fault {
        kind: pick(
            random,
            &[FaultKind::RenewedCertificate, FaultKind::ChangedPassword],
        ),
        moment: pick(
            random,
            &[
                Moment::RollStarted,
                Moment::Stopped(count),
                Moment::Returned(count),
            ],
        ),
        // A renewal affects every node.
        node: 0,
        // The longer delay exceeds the grace periods for health and for quorum loss.
        duration: Duration::from_secs(pick(random, &[0, 10])),
    }
}

fn choose_faults(random: &mut Random, stops: usize) -> Vec<Fault> {
    let mut kinds = vec![
        FaultKind::Alarm,
        FaultKind::Alarm,
        FaultKind::Partition,
        FaultKind::SlowStarts,
        FaultKind::AbsentVoter,
        FaultKind::KilledDaemon,
    ];
    let mut faults = Vec::new();
    for _ in 0..random.between(1, 2) {
        let kind = pick(random, &kinds);
        kinds.retain(|other| *other != kind);
        let count = stops.min(pick(random, &[1, 2, 2, 3]));
        let moment = match kind {
            // These matter only if another stop follows.
            FaultKind::SlowStarts | FaultKind::AbsentVoter => {
                pick(random, &[Moment::RollStarted, Moment::Returned(1)])
            }
            _ if random.percent(10) => Moment::RollStarted,
            _ => pick(random, &[Moment::Stopped(count), Moment::Returned(count)]),
        };
        let seconds = match kind {
            FaultKind::KilledDaemon => random.between(2, 7),
            FaultKind::Partition => random.between(6, 13),
            // Longer than the grace periods for health and for quorum loss.
            _ => random.between(13, 18),
        };
        faults.push(Fault {
            kind,
            moment,
            node: pick(random, &NODES),
            duration: Duration::from_secs(seconds),
        });
    }
    faults
}
