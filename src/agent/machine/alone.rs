//! What a host does by itself, and nothing more. Isolated: give back what it did not begin, start a database that is
//! down, and once restore the rollback target when that start did not help. At any time: once put the last good binary
//! back where somebody else installed one that does not serve.

use super::action::{Effect, Source};
use super::input::{Failure, Gave, HealthProbe};
use super::ledger::{Alone, Owner, Phase, Work};
use super::turn::{Flow, Turn};
use crate::base::digest::Digest;
use crate::base::limits::ISOLATED_AFTER;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{Answer, Notice, Report};
use crate::plans::progress::Step;
use crate::plans::spec::Binary;

/// Parts of restoring, in order: a manager that starts the database at once must find the right file.
const PREPARED: u8 = 1;
const SWAPPED: u8 = 2;
const STOPPED: u8 = 3;

impl Turn<'_> {
    /// `None` when this host is not alone, or has nothing to do that its work does not do anyway.
    pub fn act_alone(&mut self) -> Option<Flow> {
        if let Some(Alone::Restoring { part, digest }) = self.ledger.alone {
            return Some(self.restore(part, digest));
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
                reason: format!("no commit was seen for {ISOLATED_AFTER}"),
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
                let deadlines = self.deadlines();
                let patience = deadlines.start.0.saturating_add(deadlines.verify.0);
                let missed = self.elapsed(at_ms) >= patience;
                let target = self.rollback_target();
                missed.then(|| self.begin_restoring(probe, target))
            }
            None | Some(Alone::Restoring { .. } | Alone::Restored) => None,
        }
    }

    /// What the install path holds, if it is a binary that a plan verified or that ran here before.
    fn start_alone(&mut self, probe: &HealthProbe) -> Option<Flow> {
        let digest = probe
            .database
            .installed
            .filter(|_| !probe.managed.is_held)?;
        let ours =
            self.ledger.startable().contains(&digest) || self.ledger.known.digest == Some(digest);
        if !ours {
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
        let deadlines = self.deadlines();
        let patience = deadlines.start.0.saturating_add(deadlines.verify.0);
        let since_ms = self.memory.unhealthy_since_ms?;
        let tried = self.ledger.alone == Some(Alone::Restored);
        let waits = in_hand || probe.managed.is_held || self.elapsed(since_ms) < patience;
        if tried || waits {
            return None;
        }
        let good = self.ledger.good.clone();
        Some(self.begin_restoring(&probe, good))
    }

    fn begin_restoring(&mut self, probe: &HealthProbe, target: Option<Binary>) -> Flow {
        let digest = target.map(|target| target.digest);
        let helps = digest.filter(|digest| probe.database.installed != Some(*digest));
        let helps = helps.filter(|digest| !self.costs_writes(*digest));
        self.ledger.alone = Some(match helps {
            Some(digest) => Alone::Restoring { part: 0, digest },
            None => Alone::Restored,
        });
        Flow::Again
    }

    fn restore(&mut self, part: u8, digest: Digest) -> Flow {
        if part == PREPARED {
            // It may have healed meanwhile; then there is nothing to restore.
            let Some(probe) = self.recent_probe() else {
                return Flow::Wait;
            };
            if probe.database.healthy {
                self.ledger.alone = None;
                return Flow::Again;
            }
        }
        let deadlines = self.deadlines();
        let probe = self.memory.probe.as_ref();
        if part == SWAPPED && probe.is_some_and(|probe| probe.database.healthy) {
            // It healed too late to stay, and may have clients again.
            self.set_ready(false);
            if self.elapsed(self.ledger.unready_ms) < deadlines.drain_grace.0 {
                return Flow::Wait;
            }
        }
        let act = match part {
            part if part < PREPARED => {
                self.ledger.prepared = Some(digest);
                Effect::Prepare {
                    digest,
                    from: Source::Backup,
                    timeout: deadlines.backup,
                }
            }
            part if part < SWAPPED => {
                self.ledger.swapped = true;
                Effect::Swap {
                    digest,
                    not_after_ms: None,
                    locked: false,
                }
            }
            part if part < STOPPED => Effect::Stop {
                timeout: deadlines.stop,
                stays_down: false,
            },
            _ => self.unplanned_start(digest),
        };
        self.run(Owner::Alone, act)
    }

    pub fn alone_done(&mut self, act: &Effect, result: &Result<Gave, Failure>) {
        let restoring = match self.ledger.alone {
            Some(Alone::Restoring { part, digest }) => Some((part, digest)),
            _ => None,
        };
        let did = match (restoring, result) {
            (Some((part, digest)), Ok(_)) if part < STOPPED => {
                let part = part.saturating_add(1);
                self.ledger.alone = Some(Alone::Restoring { part, digest });
                return;
            }
            (Some((_, digest)), Ok(_)) => {
                format!(
                    "put {} back, the last binary that served, and started it",
                    digest.short()
                )
            }
            (None, Ok(_)) => "started what was installed".to_owned(),
            (Some(_), Err(failure)) => {
                format!(
                    "could not put the last good binary back: {}: {}",
                    act.name(),
                    failure.detail
                )
            }
            (None, Err(failure)) => {
                format!("could not start what was installed: {}", failure.detail)
            }
        };
        if restoring.is_some() {
            self.ledger.alone = Some(Alone::Restored);
        }
        // What somebody else changed is told anew where it is no longer as it was told.
        self.report(Report::Noticed(match self.is_isolated() {
            true => Notice::ActedIsolated {
                detail: format!("without quorum this host {did}"),
            },
            false => Notice::ExternalChange {
                detail: format!("somebody installed what does not serve; this host {did}"),
            },
        }));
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
