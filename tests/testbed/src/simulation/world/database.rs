//! Simulates the start and exit of database processes, and the supervisor that restarts them. Each
//! start is checked against invariants I5 and I21 of `docs/internals/invariants.md`. `self.truth`
//! records what really happened, and any violations.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_node::automatic_start::{Choice, choose};

use super::host::Behaviour;
use super::{Event, World};
use crate::rules::verified_binaries;
use crate::simulation::data::database::STRAY_FILE;
use crate::simulation::data::quirks::Quirk;
use crate::simulation::invariants::reversibility;

/// Base delay before the supervisor restarts a database. It doubles with each consecutive crash.
const BACKOFF_MS: u64 = 500;
const BACKOFF_MAX_MS: u64 = 8_000;

impl World {
    /// Starts the installed binary if possible, and checks that it is a verified or saved one
    /// (invariant I5).
    pub fn start_database(&mut self, id: MemberId) {
        let now = self.now;
        let at = self.index_of(id);
        let format_before = self.members[at].host.data_format;
        let Some(process) = self.members[at].host.start(&self.config.catalog, now) else {
            return;
        };
        process.is_joining = self.config.quorum.is_some();
        if self.quorum.is_version_raised && process.digest == self.config.initial_binary {
            process.behaviour = Behaviour::CrashesAtStart;
        }
        self.quorum.stopped.remove(&id);
        let (run, digest) = (process.run, process.digest);
        self.start_with_settings(id);
        self.run_post_start_command(id);
        let process = self.members[at].host.model.running.as_ref();
        let exit_ms = process.and_then(|it| it.dies_at_ms());
        let name = self.members[at].name.clone();
        self.trace.record(
            now,
            format_args!("{name} starts {} as run {run}", digest.short()),
        );
        self.truth.record_start(id, now, digest);
        let host = &self.members[at].host;
        let result = verified_binaries::check_started_binary(
            digest,
            self.config.initial_binary,
            &host.model.staged,
            &host.model.backups,
        );
        self.truth.record_check("I5", id, result);
        self.check_data_before_start(id, digest, format_before);
        self.with_data(id, |it| {
            if run == 1 && it.config.quirks.contains(&Quirk::StrayFile) {
                it.host.data.add_unreadable_file(STRAY_FILE);
            }
            it.host.data.start(digest, it.config.conduct_of(digest))
        });
        if let Some(at) = exit_ms {
            self.schedule(at, Event::DatabaseExits { member: id, run });
        }
    }

    /// Starts the binary that the supervisor chooses, and checks R15.
    pub fn start_database_at_boot(&mut self, id: MemberId) {
        let last = self.truth.host(id).starts.last().map(|(_, digest)| *digest);
        let member = self.member_mut(id);
        let (model, allowed) = (
            &mut member.host.model,
            member.agent.disk.startable_binaries(),
        );
        let installed = model.installed;
        let choice = choose(Some(installed), model.locked, &allowed, last);
        model.supervised = choice == Choice::Installed;
        match choice {
            Choice::Installed => self.start_database(id),
            Choice::Saved(saved)
                if model.backups.contains(&saved) || model.staged.contains(&saved) =>
            {
                let version = |it: Digest| &self.config.catalog[&it].binary.version;
                if let Some(newer) = last.map(version).filter(|it| is_below(version(saved), it)) {
                    let detail =
                        format!("{} starts on data that {newer} has opened", version(saved));
                    self.truth.record_check("R15", id, Err(detail));
                }
                self.member_mut(id).host.model.installed = saved;
                self.start_database(id);
                self.member_mut(id).host.model.installed = installed;
            }
            Choice::Saved(_) | Choice::Wait => {}
        }
    }

    /// Checks on every start, whatever triggered it, that a requested data copy or restore has
    /// already happened. Otherwise a rollback would be impossible (invariant I21).
    fn check_data_before_start(&mut self, id: MemberId, digest: Digest, format_before: u8) {
        let member = self.member(id);
        // Only an update or rollback that is cleared to restart the database (is past its commit
        // point) is checked.
        let Some(work) = member
            .agent
            .disk
            .work
            .as_ref()
            .filter(|work| work.past_commit_point)
        else {
            return;
        };
        let (host, intent) = (&member.host, &work.intent);
        let copies: Vec<Digest> = host.copied_binaries().collect();
        // Returns whether the data of the binary that a rollback would restore has been copied.
        // After a failed rollback, that binary can be the release itself. Then either the start
        // must leave the data format unchanged, or another binary's copy must exist.
        let has_copy = |previous_binary: Digest| {
            if previous_binary == digest {
                format_before == host.data_format
                    || copies.iter().any(|copied_binary| *copied_binary != digest)
            } else {
                copies.contains(&previous_binary)
            }
        };
        let result = match &intent.goal {
            // This start does not run the plan's target binary.
            goal if goal
                .target_binary()
                .is_none_or(|target| target.digest != digest) =>
            {
                Ok(())
            }
            // A restored backup must be in a format that the binary can read.
            _ if intent.backup_to_restore.is_some() => reversibility::check_data_format(
                self.config.catalog[&digest].data_format,
                host.data_format,
            ),
            Goal::Update {
                back_up_data: true,
                rollback_target,
                ..
            } if member.agent.disk.binaries.swapped && !has_copy(rollback_target.digest) => {
                Err("the release is started on data of which there is no copy".to_owned())
            }
            _ => Ok(()),
        };
        self.truth.record_check("I21", id, result);
    }

    /// Ends the process whose per-host start number is `run`, if it is still running, and schedules
    /// a restart.
    pub fn handle_database_exit(&mut self, id: MemberId, run: u64) {
        let now = self.now;
        let member_index = self.index_of(id);
        let host = &mut self.members[member_index].host;
        if host
            .model
            .running
            .as_ref()
            .is_none_or(|process| process.run != run)
        {
            return;
        }
        let uptime_ms = host.end_process(now);
        let name = self.members[member_index].name.clone();
        self.trace
            .record(now, format_args!("{name} run {run} ends"));
        let restarts = &mut self.members[member_index].crash_restarts;
        // A process that ran for more than 10 s resets the backoff.
        *restarts = if uptime_ms > 10_000 { 0 } else { *restarts + 1 };
        let backoff_ms = (BACKOFF_MS << (*restarts).min(5)).min(BACKOFF_MAX_MS);
        let delay_ms = self.config.restart_delay_ms.unwrap_or(backoff_ms);
        self.schedule(now + delay_ms, Event::SupervisorRestart { member: id });
    }

    /// Restarts a database that exited unexpectedly, as the supervisor does.
    pub fn supervise_database(&mut self, id: MemberId) {
        let member = self.member(id);
        if member.has_power() && member.host.model.supervised && member.host.model.running.is_none()
        {
            self.member_mut(id).host.manager_restarts +=
                u64::from(self.config.restart_delay_ms.is_some());
            self.start_database(id);
        }
    }
}
