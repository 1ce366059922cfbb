//! Derives from a round trip's number how it returns to the old version, and whether and when the
//! leader's daemon is killed.

use std::fmt;

use aegis_updates_model::plans::progress::Step;

/// How a trip returns to the old version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReturnMethod {
    /// Roll back the completed plan, using the previous binaries on the hosts.
    Rollback,
    /// Run a new plan for the old release.
    NewPlan,
}

/// When to kill the leader's daemon: as a node enters `step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kill {
    /// True to kill during the return leg, false during the forward leg.
    pub on_return_leg: bool,
    pub step: Step,
    /// How many nodes enter the step before the one that triggers the kill.
    pub nodes_before: usize,
    /// If true, restart the daemon only after a new leader is elected. Otherwise restart it
    /// immediately, as a supervisor would.
    pub wait_for_new_leader: bool,
}

/// The parameters of one trip.
#[derive(Debug, Clone, Copy)]
pub struct Script {
    pub number: usize,
    pub return_method: ReturnMethod,
    pub kill: Option<Kill>,
}

impl Script {
    /// Returns the parameters for trip `number`. Odd trips have a kill, and 18 consecutive trips
    /// kill at each update step once.
    pub fn for_trip(number: usize) -> Self {
        // Trips come in pairs: one without a kill, then one with. Each parameter cycles with a
        // different period, so that the combinations vary.
        let pair = number / 2;
        let kill = Step::UPDATE_STEPS
            .get(pair % Step::UPDATE_STEPS.len())
            .map(|step| Kill {
                // Switch legs every two pairs. Staging (the download) is always interrupted on the
                // forward leg, because a rollback has no such step.
                on_return_leg: !(pair / 2).is_multiple_of(2) && *step != Step::Staging,
                step: *step,
                // All nodes stage at the same time. For other steps, cycle through the three nodes.
                nodes_before: match step {
                    Step::Staging => 0,
                    _ => pair % 3,
                },
                wait_for_new_leader: (pair / 3).is_multiple_of(2),
            });
        Self {
            number,
            return_method: if pair.is_multiple_of(2) {
                ReturnMethod::Rollback
            } else {
                ReturnMethod::NewPlan
            },
            kill: kill.filter(|_| number % 2 == 1),
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "trip {} returns by {:?}",
            self.number, self.return_method
        )?;
        match self.kill {
            Some(kill) => write!(f, ", with a kill {kill}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Kill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "at step {} of node {} in the {} leg",
            self.step,
            self.nodes_before + 1,
            if self.on_return_leg {
                "return"
            } else {
                "forward"
            }
        )
    }
}
