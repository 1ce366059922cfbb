//! Restores the last good binary outside a plan. `isolation` decides when this is allowed.
//!
//! The restore prepares the binary, swaps it in, stops the database and starts it again. If the
//! database recovers before the stop, the restore is abandoned and the swap is undone.

use super::action::{Effect, Source};
use super::input::{Failure, Gave, HealthProbe};
use super::ledger::{Alone, Owner};
use super::turn::{Flow, Turn};
use crate::base::digest::Digest;
use crate::fleet::observation::{Notice, Report};
use crate::plans::spec::Binary;

/// The values of `part` after each part of a restore, in order. The swap precedes the stop, so that
/// a process manager that restarts the database immediately runs the restored binary.
const PREPARED: u8 = 1;
const SWAPPED: u8 = 2;
const STOPPED: u8 = 3;

impl Turn<'_> {
    /// Starts a restore, unless there is no target, it is already installed, or it would discard
    /// client writes.
    pub fn begin_restoring(&mut self, probe: &HealthProbe, target: Option<Binary>) -> Flow {
        let digest = target.map(|target| target.digest);
        let helps = digest.filter(|digest| probe.database.installed != Some(*digest));
        let helps = helps.filter(|digest| !self.costs_writes(*digest));
        self.ledger.alone = Some(match helps {
            Some(digest) => Alone::Restoring { part: 0, digest },
            None => Alone::Restored,
        });
        Flow::Again
    }

    /// Runs the next part of a restore.
    pub fn restore(&mut self, part: u8, digest: Digest) -> Flow {
        if part == PREPARED || part == SWAPPED {
            // The database may have recovered and have clients. Stopping it without a slot could
            // exceed the disruption budget.
            let Some(probe) = self.recent_probe() else {
                return Flow::Wait;
            };
            let stays = probe.database.healthy || self.costs_writes(digest);
            if stays {
                let running = probe.database.digest.filter(|_| part == SWAPPED);
                let undoing = running.map(|digest| Alone::Undoing { part: 0, digest });
                self.ledger.alone = undoing.or(probe.database.healthy.then_some(Alone::Healed));
                return Flow::Again;
            }
        }
        let act = match part {
            part if part < SWAPPED => self.put_in_place(part, digest, Source::Backup),
            part if part < STOPPED => Effect::Stop {
                timeout: self.deadlines().stop,
                stays_down: false,
            },
            _ => self.unplanned_start(digest),
        };
        self.run(Owner::Alone, act)
    }

    /// Reinstalls the running binary after an abandoned restore.
    pub fn undo(&mut self, part: u8, digest: Digest) -> Flow {
        let installed = self
            .memory
            .probe
            .as_ref()
            .and_then(|probe| probe.database.installed);
        if part >= SWAPPED || installed == Some(digest) {
            (self.ledger.alone, self.ledger.swapped) = (Some(Alone::Healed), false);
            return Flow::Again;
        }
        let act = self.put_in_place(part, digest, Source::Running);
        self.run(Owner::Alone, act)
    }

    /// Returns the next effect that installs `digest`: first the prepare, then the swap.
    fn put_in_place(&mut self, part: u8, digest: Digest, from: Source) -> Effect {
        if part < PREPARED {
            self.ledger.prepared = Some(digest);
            let timeout = self.deadlines().backup;
            return Effect::Prepare {
                digest,
                from,
                timeout,
            };
        }
        self.ledger.swapped = true;
        Effect::Swap {
            digest,
            not_after_ms: None,
            locked: false,
        }
    }

    /// Handles the result of a recovery effect, and reports the outcome when the recovery ends.
    pub fn alone_done(&mut self, act: &Effect, result: &Result<Gave, Failure>) {
        if let Some(Alone::Undoing { part, digest }) = self.ledger.alone {
            let part = part.saturating_add(1);
            // Give up on a failure. Either the process has exited, or `status` shows that the
            // installed and running binaries differ.
            self.ledger.alone = result.is_ok().then_some(Alone::Undoing { part, digest });
            return;
        }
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
                    "restored the last good binary ({}) and started it",
                    digest.short()
                )
            }
            (None, Ok(_)) => "started the installed binary".to_owned(),
            (Some(_), Err(failure)) => {
                format!(
                    "failed to restore the last good binary: {}: {}",
                    act.name(),
                    failure.detail
                )
            }
            (None, Err(failure)) => {
                format!("failed to start the installed binary: {}", failure.detail)
            }
        };
        if restoring.is_some() {
            self.ledger.alone = Some(Alone::Restored);
        }
        // With a quorum, the restore undid an external change, so it is reported as a follow-up to
        // that change.
        self.report(Report::Noticed(if self.is_isolated() {
Notice::ActedIsolated {
                detail: format!("while it had no quorum, this host {did}"),
            }
} else {
Notice::ExternalChange {
                detail: format!("a binary installed outside aegis-updates did not become healthy; this host {did}"),
            }
}));
    }
}
