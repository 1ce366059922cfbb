//! What a host does by itself, and nothing more. Isolated: give back what it did not begin, start a database that is
//! down, and once restore the rollback target when that start did not help. At any time: once put the last good binary
//! back where somebody else installed one that does not serve.

use super::input::HealthProbe;
use super::ledger::{Alone, Owner, Phase, Work};
use super::turn::{Flow, Turn};
use crate::base::limits::ISOLATED_AFTER;
use crate::fleet::intent::Goal;
use crate::fleet::observation::Answer;
use crate::plans::progress::Step;
use crate::plans::spec::Binary;

impl Turn<'_> {
    /// `None` when this host is not alone, or has nothing to do that its work does not do anyway.
    pub fn act_alone(&mut self) -> Option<Flow> {
        match self.ledger.alone {
            Some(Alone::Restoring { part, digest }) => return Some(self.restore(part, digest)),
            Some(Alone::Undoing { part, digest }) => return Some(self.undo(part, digest)),
            None | Some(Alone::Started { .. } | Alone::Healed | Alone::Restored) => {}
        }
        let applied = self.memory.applied.as_ref();
        let watched = applied.is_some_and(|applied| applied.watched);
        if !self.is_isolated() {
            return (!watched).then(|| self.replace_foreign()).flatten();
        }
        let probe = self.memory.probe.clone()?;
        match self.ledger.work.clone() {
            Some(work) if work.is_drained() => None,
            // A begun step is finished, and a node that is being put back is put back.
            Some(work) if work.is_bound() => None,
            Some(work) if self.holds_back(&work) => Some(self.put_back_for(Answer::Returned {
                reason: format!("the host saw no Raft commit for {ISOLATED_AFTER}"),
            })),
            _ => self.serve_alone(&probe),
        }
    }

    /// Not begun past the boundary, and the database is kept from traffic, or might be at the next step.
    fn holds_back(&self, work: &Work) -> bool {
        let on_the_way = matches!(work.phase, Phase::At(step) if step != Step::Staging);
        let kept = self.ledger.drained || !self.ledger.ready;
        on_the_way || (work.phase == Phase::Accepted && kept)
    }

    fn serve_alone(&mut self, probe: &HealthProbe) -> Option<Flow> {
        if probe.database.healthy {
            return None;
        }
        match self.ledger.alone {
            _ if self.is_amid_cutover() || self.awaits_restore(probe) => None,
            None if self.failed_past_boundary() => {
                Some(self.begin_restoring(probe, self.rollback_target()))
            }
            None if probe.is_down() => self.start_alone(probe),
            Some(Alone::Started { at_ms }) => {
                let missed = self.had_time_to_serve(at_ms);
                let target = self.rollback_target();
                missed.then(|| self.begin_restoring(probe, target))
            }
            Some(Alone::Healed) => (probe.is_down() || self.is_ill_for_good()).then(|| {
                self.ledger.alone = None;
                Flow::Again
            }),
            None | Some(Alone::Restoring { .. } | Alone::Undoing { .. } | Alone::Restored) => None,
        }
    }

    fn had_time_to_serve(&self, since_ms: u64) -> bool {
        let deadlines = self.deadlines();
        self.elapsed(since_ms) >= deadlines.start.0.saturating_add(deadlines.verify.0)
    }

    fn is_ill_for_good(&self) -> bool {
        let since_ms = self.memory.unhealthy_since_ms;
        since_ms.is_some_and(|since_ms| self.had_time_to_serve(since_ms))
    }

    /// What the install path holds, if it is a binary that a plan verified or that ran here before.
    fn start_alone(&mut self, probe: &HealthProbe) -> Option<Flow> {
        let digest = probe
            .database
            .installed
            .filter(|_| !probe.managed.is_held)?;
        let ours =
            self.ledger.startable().contains(&digest) || self.ledger.known.digest == Some(digest);
        if !ours || self.has_older_data(digest) {
            return None;
        }
        self.ledger.alone = Some(Alone::Started { at_ms: self.now.ms });
        Some(self.run(Owner::Alone, self.unplanned_start(digest)))
    }

    /// After a package update and a reboot a whole cluster may stand on a file that never served, and systemd or PM2
    /// start nothing else.
    fn replace_foreign(&mut self) -> Option<Flow> {
        let probe = self.memory.probe.clone()?;
        let installed = probe.database.installed;
        let foreign = self
            .ledger
            .foreign
            .filter(|foreign| Some(*foreign) == installed);
        let serves = probe.database.healthy;
        if serves || foreign.is_none() || foreign == self.ledger.accepted {
            self.ledger.alone = None;
            return None;
        }
        let in_hand = self.work().is_some_and(|work| !work.is_answered());
        let tried = self.ledger.alone == Some(Alone::Restored);
        let waits = in_hand || probe.managed.is_held || !self.is_ill_for_good();
        if tried || waits {
            return None;
        }
        let good = self.ledger.good.clone();
        Some(self.begin_restoring(&probe, good))
    }

    /// Stopped for a hard fork of which this host does not know the end. On the way back only the new release must not be
    /// reached any more.
    pub fn is_amid_cutover(&self) -> bool {
        let probe = self.memory.probe.as_ref();
        let runs = probe.and_then(|probe| probe.database.digest);
        self.work().is_some_and(|work| {
            let serves = match &work.phase {
                Phase::Answered { answer, .. } => !matches!(answer, Answer::Failed { .. }),
                _ => false,
            };
            let wanted = work.intent.goal.wants().map(|binary| binary.digest);
            let may_meet_others = work.goes_back() && (runs.is_none() || runs == wanted);
            work.intent.hard_fork && work.acted && !serves && !may_meet_others
        })
    }

    /// The data may be half of one release and half of another: no program is the right one for them.
    pub fn awaits_restore(&self, probe: &HealthProbe) -> bool {
        self.ledger.unrestored.is_some() && self.ledger.unrestored == probe.database.installed
    }

    pub fn failed_past_boundary(&self) -> bool {
        self.work().is_some_and(|work| {
            work.acted
                && matches!(
                    work.phase,
                    Phase::Answered {
                        answer: Answer::Failed { .. },
                        ..
                    }
                )
        })
    }

    /// `None`: there is none, or only a person may go back to it.
    fn rollback_target(&self) -> Option<Binary> {
        match self.work().map(|work| &work.intent.goal) {
            // It would change the restored data again.
            _ if self
                .work()
                .is_some_and(|work| work.intent.restore.is_some()) =>
            {
                None
            }
            // What the others run by now must not meet it.
            _ if self.is_amid_cutover() => None,
            Some(Goal::Update {
                irreversible: true, ..
            }) => self.ledger.good.clone(),
            Some(
                Goal::Update {
                    rollback_target: target,
                    ..
                }
                | Goal::Rollback { target, .. },
            ) => Some(target.clone()),
            Some(Goal::Stage { .. } | Goal::Drain | Goal::Revert) | None => {
                self.ledger.good.clone()
            }
        }
    }
}

impl Work {
    /// Somebody works on this host.
    pub fn is_drained(&self) -> bool {
        self.phase == Phase::At(Step::Drained)
    }

    /// Its own end is the only way on.
    fn is_bound(&self) -> bool {
        let past = self.acted && !self.is_answered();
        past || matches!(self.phase, Phase::PuttingBack(_))
    }
}
