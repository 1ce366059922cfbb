//! A host puts the last good binary back by itself, step by step, and undoes that where its database heals before it is
//! stopped. When it may, `alone` says.

use super::action::{Effect, Source};
use super::input::{Failure, Gave, HealthProbe};
use super::ledger::{Alone, Owner};
use super::turn::{Flow, Turn};
use crate::base::digest::Digest;
use crate::fleet::observation::{Notice, Report};
use crate::plans::spec::Binary;

/// Parts of restoring, in order: a manager that starts the database at once must find the right file.
const PREPARED: u8 = 1;
const SWAPPED: u8 = 2;
const STOPPED: u8 = 3;

impl Turn<'_> {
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

    pub fn restore(&mut self, part: u8, digest: Digest) -> Flow {
        if part == PREPARED || part == SWAPPED {
            // It may have healed meanwhile, and have clients. Without a slot nothing that serves is stopped.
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

    /// The install path gets the file that runs again.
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

    pub fn alone_done(&mut self, act: &Effect, result: &Result<Gave, Failure>) {
        if let Some(Alone::Undoing { part, digest }) = self.ledger.alone {
            let part = part.saturating_add(1);
            // Where that fails its database has ended, or the files differ, which `status` tells.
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
        // What somebody else changed is told anew where it is no longer as it was told.
        self.report(Report::Noticed(match self.is_isolated() {
            true => Notice::ActedIsolated {
                detail: format!("while it had no quorum, this host {did}"),
            },
            false => Notice::ExternalChange {
                detail: format!("a binary installed outside aegis-updates did not become healthy; this host {did}"),
            },
        }));
    }
}
