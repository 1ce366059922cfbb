//! Models the start and exit of database processes, and the supervisor that restarts them.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::fleet::intent::Goal;

use super::{Event, World};
use crate::rules::i05;
use crate::simulation::invariants::i21;

/// Base delay before the supervisor restarts a database. It doubles with each consecutive crash.
const BACKOFF_MS: u64 = 500;
const BACKOFF_MAX_MS: u64 = 8_000;

impl World {
    pub fn start_database(&mut self, id: MemberId) {
        let now = self.now;
        let at = self.at(id);
        let form = self.members[at].host.form;
        let Some(process) = self.members[at].host.start(&self.setting.shelf, now) else {
            return;
        };
        let (run, digest, dies) = (process.run, process.digest, process.dies_at_ms());
        let name = self.members[at].name.clone();
        self.trace.say(
            now,
            format_args!("{name} starts {} as run {run}", digest.short()),
        );
        self.truth.started(id, now, digest);
        let host = &self.members[at].host;
        let judged = i05::judge(digest, self.setting.old, &host.staged, &host.backups);
        self.truth.judged("I5", id, judged);
        self.started_in_turn(id, digest, form);
        if let Some(at) = dies {
            self.at_time(at, Event::DatabaseEnds { member: id, run });
        }
    }

    /// Checks I21 on every start, whatever triggered it: a requested data copy or restore has
    /// already happened.
    fn started_in_turn(&mut self, id: MemberId, digest: Digest, form_before: u8) {
        let member = self.member(id);
        let Some(work) = member.agent.disk.work.as_ref().filter(|work| work.acted) else {
            return;
        };
        let (host, intent) = (&member.host, &work.intent);
        let mut copies = host.copies.iter().map(|copy| copy.of);
        // After a failed rollback the release is still the last binary that served, but the data
        // belongs to another binary.
        let mut is_kept = |back: Digest| {
            if back == digest {
                form_before == host.form || copies.any(|of| of != digest)
            } else {
                copies.any(|of| of == back)
            }
        };
        let judged = match &intent.goal {
            goal if goal.wants().is_none_or(|wanted| wanted.digest != digest) => Ok(()),
            _ if intent.restore.is_some() => {
                i21::can_read(self.setting.shelf[&digest].form, host.form)
            }
            Goal::Update {
                back_up_data: true,
                rollback_target,
                ..
            } if member.agent.disk.swapped && !is_kept(rollback_target.digest) => {
                Err("the release is started on data of which there is no copy".to_owned())
            }
            _ => Ok(()),
        };
        self.truth.judged("I21", id, judged);
    }

    pub fn database_ends(&mut self, id: MemberId, run: u64) {
        let now = self.now;
        let at = self.at(id);
        let host = &mut self.members[at].host;
        if host
            .process
            .as_ref()
            .is_none_or(|process| process.run != run)
        {
            return;
        }
        let lived = host.ends(now);
        let name = self.members[at].name.clone();
        self.trace.say(now, format_args!("{name} run {run} ends"));
        let restarts = &mut self.members[at].crash_restarts;
        *restarts = if lived > 10_000 { 0 } else { *restarts + 1 };
        let wait = (BACKOFF_MS << (*restarts).min(5)).min(BACKOFF_MAX_MS);
        self.at_time(now + wait, Event::KeepRunning { member: id });
    }

    /// Restarts a database that exited unexpectedly, as the supervisor does.
    pub fn keep_running(&mut self, id: MemberId) {
        let member = self.member(id);
        if member.has_power() && member.host.kept_running && member.host.process.is_none() {
            self.start_database(id);
        }
    }
}
