//! The situations of R31, each of which has its own seeds.

use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;

use super::{Afterwards, Damage, Failure, Moment, Remainder, Script};
use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::pick;
use crate::rounds::hosts::script::Manager;

pub const SITUATIONS: [Situation; 7] = [
    Situation::TornAfterPlan,
    Situation::DyingAfterPlan,
    Situation::Deadlock,
    Situation::OperatorStop,
    Situation::FullDisk,
    Situation::EmptiedByClients,
    Situation::TornAndRewritten,
];
const MANAGERS: [Manager; 2] = [Manager::Systemd, Manager::Pm2];
const TORN_FILES: [(Dataset, Remainder); 4] = [
    (Dataset::Keys, Remainder::Nothing),
    (Dataset::Graph, Remainder::Half),
    (Dataset::Documents, Remainder::Nothing),
    (Dataset::Keys, Remainder::Half),
];
/// Two restarts within a minute make a node unhealthy, which would hide a missing count of crashes.
const LONG_UPTIME: Duration = Duration::from_secs(63);
const FAST_RESTART: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub enum Situation {
    TornAfterPlan,
    DyingAfterPlan,
    Deadlock,
    OperatorStop,
    FullDisk,
    EmptiedByClients,
    /// The next process replaces the torn file before the daemon can read it.
    TornAndRewritten,
}

impl Situation {
    /// `cycle` counts the earlier seeds with this situation. Each variant occurs under both managers.
    pub fn script(self, seed: u64, cycle: usize, random: &mut Random) -> Script {
        let variant = cycle / MANAGERS.len();
        // A crash or a stop loses secrets, and that alarm would hide a missing or a false one.
        let mut script = Script {
            seed,
            manager: MANAGERS[cycle % MANAGERS.len()],
            nodes: pick(random, &[1, 2]),
            restart_delay: pick(random, &[FAST_RESTART, Duration::from_secs(2)]),
            is_in_memory: false,
            uses_secrets: false,
            on_node_failure: pick(random, &["rollback-node", "rollback-all"]),
            moment: Moment::Soak,
            failure: Failure::CrashesOnce,
            uptime: Duration::from_millis(random.between(2_500, 5_000)),
            damage: None,
            fills_disk: false,
        };
        match self {
            Self::TornAfterPlan => {
                let (dataset, remainder) = TORN_FILES[variant % TORN_FILES.len()];
                script.moment = Moment::AfterPlan;
                script.damage = Some(Damage {
                    dataset,
                    remainder,
                    afterwards: Afterwards::Untouched,
                });
            }
            Self::DyingAfterPlan => {
                script.moment = Moment::AfterPlan;
                script.failure = Failure::KeepsCrashing;
                script.uptime = LONG_UPTIME;
                // The crashes must lead `status`, ahead of the lost secrets.
                script.uses_secrets = random.percent(50);
            }
            Self::Deadlock => script.failure = Failure::Deadlocks,
            Self::OperatorStop => {
                script.failure = Failure::OperatorStop;
                script.moment = pick(random, &[Moment::Soak, Moment::FailingStatements]);
            }
            Self::FullDisk => {
                // Two daemons would lose their quorum, which is another reason for a rollback.
                script.nodes = 1;
                script.fills_disk = true;
                script.failure = Failure::KeepsCrashing;
            }
            Self::EmptiedByClients => {
                let afterwards = [Afterwards::Untouched, Afterwards::RewrittenEmpty];
                script.damage = Some(Damage {
                    dataset: Dataset::Keys,
                    remainder: Remainder::NoRecords,
                    afterwards: afterwards[variant % afterwards.len()],
                });
            }
            Self::TornAndRewritten => {
                script.restart_delay = FAST_RESTART;
                script.damage = Some(Damage {
                    dataset: Dataset::Keys,
                    remainder: pick(random, &[Remainder::Nothing, Remainder::Half]),
                    afterwards: Afterwards::RewrittenEmpty,
                });
            }
        }
        script
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rounds::late::script::MOMENTS;

    fn first_scripts() -> impl Iterator<Item = Script> {
        (0..20).map(Script::new)
    }

    #[track_caller]
    fn assert_under_both_managers(is_situation: impl Fn(&Script) -> bool) {
        for manager in [Manager::Systemd, Manager::Pm2] {
            let occurs = first_scripts().any(|it| it.manager == manager && is_situation(&it));
            assert!(occurs, "no seed has this situation under {manager:?}");
        }
    }

    fn tears_file(script: &Script, afterwards: Afterwards) -> bool {
        let is_torn = |it: Damage| it.remainder != Remainder::NoRecords;
        script
            .damage
            .is_some_and(|it| is_torn(it) && it.afterwards == afterwards)
    }

    #[test]
    fn first_seeds_have_each_situation_under_both_managers() {
        assert_under_both_managers(|it| {
            (it.moment, it.failure) == (Moment::AfterPlan, Failure::CrashesOnce)
                && tears_file(it, Afterwards::Untouched)
        });
        assert_under_both_managers(|it| {
            (it.moment, it.failure) == (Moment::AfterPlan, Failure::KeepsCrashing)
                && it.uptime > Duration::from_secs(60)
        });
        assert_under_both_managers(|it| it.failure == Failure::Deadlocks && !it.forbids_rollback());
        assert_under_both_managers(|it| it.failure == Failure::OperatorStop);
        assert_under_both_managers(|it| it.fills_disk);
        assert_under_both_managers(|it| {
            let damage = it.damage.map(|it| (it.remainder, it.afterwards));
            damage == Some((Remainder::NoRecords, Afterwards::Untouched))
        });
        assert_under_both_managers(|it| {
            it.restart_delay == Duration::from_millis(100)
                && tears_file(it, Afterwards::RewrittenEmpty)
        });
    }

    #[test]
    fn first_seeds_have_each_moment_and_the_supervisor() {
        for moment in MOMENTS {
            assert!(first_scripts().any(|it| it.moment == moment), "{moment:?}");
        }
        assert!(first_scripts().any(|it| it.manager == Manager::Supervisor));
    }
}
