//! An in-memory simulation of a host: its binaries, its database process and whether it is drained, and
//! what each `Effect` does to them. The dry run and every test without a real host use it, and add
//! their own timing, faults, health and data.
//!
//! An update *stages* (downloads) a release, *prepares* it as a verified file next to the install path,
//! and *swaps* it in by renaming that file. A binary is identified by its `Digest`.
//!
//! `HostModel` behaves like the *executor*, the code that performs effects on a real host, if that host has
//! a single binary, the built-in supervisor, no peers and no data checks. `tests/host/model_contract.rs`
//! compares the two.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;

use crate::host_machine::FailureKind::{LeaseExpired, Permanent, TimedOut, Transient};
use crate::host_machine::{BinarySource, Effect, EffectOutput, Failure, Process};

/// A database process. A plain `Digest` is a process that starts and exits instantly.
pub trait ModelProcess {
    fn digest(&self) -> Digest;

    /// Whether the process was asked to stop and has not exited yet.
    fn is_stopping(&self) -> bool;
}

impl ModelProcess for Digest {
    fn digest(&self) -> Digest {
        *self
    }

    fn is_stopping(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct HostModel<P = Digest> {
    /// The binary at the install path.
    pub installed: Digest,
    /// The *start lock* is taken: the installed binary has no execute permission, so nothing can start
    /// it.
    pub locked: bool,
    /// The binary next to the install path, ready to be swapped in.
    pub prepared: Option<Digest>,
    /// The daemon has checked the digest of the `prepared` file since the daemon last started.
    pub verified: bool,
    /// The downloaded releases.
    pub staged: BTreeSet<Digest>,
    /// The binaries that were saved for a rollback.
    pub backups: BTreeSet<Digest>,
    pub running: Option<P>,
    /// The ID of the latest process. Processes are numbered from 1.
    pub pid: u32,
    /// The supervisor would start the database if it were down. `Stop` clears this, and `Start` sets it.
    pub supervised: bool,
    /// `Drain` has run and `Undrain` has not. Restarting the database does not change this.
    pub drained: bool,
}

impl HostModel {
    /// Creates a host whose database runs the installed binary.
    pub fn started(installed: Digest) -> Self {
        let mut host = Self::stopped(installed);
        host.launch(installed);
        host
    }

    /// Runs a whole effect, with a process that stops or starts instantly. `now_ms` is the time since the
    /// host booted. It decides whether the permit for a `Swap` has expired.
    pub fn apply(&mut self, effect: &Effect, now_ms: u64) -> Result<EffectOutput, Failure> {
        self.begin(effect, now_ms)?;
        match effect {
            Effect::Stop { .. } => self.running = None,
            Effect::Start { .. } if self.can_launch() => {
                self.launch(self.installed);
            }
            _ => {}
        }
        self.finish(effect)
    }
}

impl<P: ModelProcess> HostModel<P> {
    /// Creates a host whose database has not started yet.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn stopped(installed: Digest) -> Self {
        Self {
            installed,
            locked: false,
            prepared: None,
            verified: false,
            staged: BTreeSet::new(),
            backups: BTreeSet::new(),
            running: None,
            pid: 0,
            supervised: true,
            drained: false,
        }
    }

    /// Applies an effect to everything except the process, so that a caller can simulate how long a
    /// stop or a start takes. After a `Stop`, the caller ends the process. After a `Start`, the caller
    /// launches one if `can_launch`. `finish` then gives the result.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn begin(&mut self, effect: &Effect, now_ms: u64) -> Result<(), Failure> {
        match *effect {
            // An update begins with `Stage`, and a rollback with `CheckBackup`. Both also prepare the
            // binary, so that this need not happen while the node is drained.
            Effect::Stage { ref target, .. } => {
                self.staged.insert(target.digest);
                self.prepare(target.digest, BinarySource::Staged)?;
            }
            Effect::CheckBackup { digest, .. } => {
                if !self.backups.contains(&digest) {
                    return Err(Failure::new(Permanent, "the previous binary is missing"));
                }
                self.prepare(digest, BinarySource::Backup)?;
            }
            Effect::Drain { .. } => self.drained = true,
            Effect::Undrain => self.drained = false,
            Effect::BackUp { digest, .. } => self.back_up(digest)?,
            Effect::Prepare { digest, from, .. } => self.prepare(digest, from)?,
            Effect::RemovePrepared => self.clear_prepared(),
            Effect::Swap {
                digest,
                not_after_ms,
                locked,
            } => {
                let is_expired = not_after_ms.is_some_and(|limit| now_ms > limit);
                self.swap(digest, is_expired, locked)?;
            }
            Effect::SetStartLock { is_locked } => self.locked = is_locked,
            Effect::Stop { .. } => self.supervised = false,
            Effect::Start { digest, .. } => {
                self.locked = false;
                self.supervised = true;
                if self.running.is_none() && self.installed != digest {
                    return Err(Failure::new(Permanent, "another binary is installed"));
                }
            }
            // These effects change nothing that `HostModel` tracks.
            Effect::WaitDrained { .. }
            | Effect::Flush { .. }
            | Effect::Data(_)
            | Effect::AskPeers { .. }
            | Effect::Check { .. } => {}
        }
        Ok(())
    }

    /// Returns the result of an effect for which `begin` has succeeded. Only a `Start` can still fail, if
    /// the requested binary is not running now.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn finish(&self, effect: &Effect) -> Result<EffectOutput, Failure> {
        match *effect {
            Effect::Start { digest, .. } => self.finish_start(digest),
            Effect::AskPeers { .. } => Ok(EffectOutput::Peers(BTreeMap::new())),
            _ => Ok(EffectOutput::Nothing),
        }
    }

    fn finish_start(&self, digest: Digest) -> Result<EffectOutput, Failure> {
        let (Some(running), Some(process)) = (&self.running, self.identity()) else {
            return Err(Failure::new(Transient, "the process exited immediately"));
        };
        if running.is_stopping() {
            return Err(Failure::new(TimedOut, "the database is still stopping"));
        }
        if running.digest() != digest {
            return Err(Failure::new(Permanent, "another binary is running"));
        }
        Ok(EffectOutput::Started { process, digest })
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn can_launch(&self) -> bool {
        self.running.is_none() && !self.locked
    }

    /// Records a new process of the installed binary.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn launch(&mut self, process: P) -> &mut P {
        self.pid += 1;
        self.supervised = true;
        self.running.insert(process)
    }

    /// Simulates a restart of the daemon, which forgets that it has verified the prepared binary.
    #[cfg(any(test, feature = "testing"))]
    pub fn restart_daemon(&mut self) {
        self.verified = false;
    }

    /// Returns the process as a health probe reports it.
    pub fn identity(&self) -> Option<Process> {
        self.running.is_some().then_some(Process {
            pid: self.pid,
            start_time: u64::from(self.pid),
            supervised: true,
        })
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn running_digest(&self) -> Option<Digest> {
        self.running.as_ref().map(P::digest)
    }

    /// Saves the binary `digest` for a rollback, unless it is already saved. The source is the running
    /// binary or, if none runs, the installed one. If that turns out not to be `digest`, it is saved under
    /// its own digest and the effect fails, as in the executor.
    fn back_up(&mut self, digest: Digest) -> Result<(), Failure> {
        if !self.backups.contains(&digest) {
            let current = self.running_digest().unwrap_or(self.installed);
            self.backups.insert(current);
            if current != digest {
                return Err(Failure::new(Permanent, "the binary to save was replaced"));
            }
        }
        Ok(())
    }

    /// Copies the binary `digest` next to the install path, and verifies it. As in the executor, the
    /// previously prepared file is removed first, so it is gone even if the copy then fails.
    fn prepare(&mut self, digest: Digest, from: BinarySource) -> Result<(), Failure> {
        if self.prepared != Some(digest) {
            self.verified = false;
            let source = match from {
                // The executor looks in both the downloads and the saved binaries, whichever was asked for.
                BinarySource::Staged | BinarySource::Backup => self
                    .staged
                    .get(&digest)
                    .or(self.backups.get(&digest))
                    .copied(),
                BinarySource::Running if self.running.is_none() => {
                    return Err(Failure::new(Transient, "the database is not running"));
                }
                BinarySource::Running => self.running_digest(),
            };
            self.prepared = None;
            let source = source.ok_or_else(|| Failure::new(Transient, "the binary is missing"))?;
            if source != digest {
                return Err(Failure::new(Permanent, "the copy has another digest"));
            }
        }
        self.prepared = Some(digest);
        self.verified = true;
        Ok(())
    }

    /// Installs the prepared binary, with the start lock if `locked`. Fails if `digest` is not prepared, or
    /// if the leader's permit for the restart has expired (`is_expired`).
    ///
    /// A daemon that restarts during a swap repeats it, although the rename may already have happened. If
    /// the daemon has no verified file to rename and `digest` is already installed, this therefore succeeds
    /// without a change.
    fn swap(&mut self, digest: Digest, is_expired: bool, locked: bool) -> Result<(), Failure> {
        let is_prepared = self.prepared == Some(digest);
        let has_verified_file = is_prepared && self.verified;
        if self.installed == digest && !has_verified_file {
            return Ok(());
        }
        self.verified = is_prepared;
        if !is_prepared {
            let detail = "the binary is not staged next to the install path";
            return Err(Failure::new(Transient, detail));
        }
        if is_expired {
            let detail = "the restart permit expired before the binary was replaced";
            return Err(Failure::new(LeaseExpired, detail));
        }
        self.installed = digest;
        self.locked = locked;
        self.clear_prepared();
        Ok(())
    }

    fn clear_prepared(&mut self) {
        self.prepared = None;
        self.verified = false;
    }
}
