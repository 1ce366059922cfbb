//! Runs the daemon's side of R18 on the model hosts, and the commands of their units.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::data::fence::Fence;
use aegis_updates_node::data::fence::{Review, Terms, review};
use aegis_updates_node::host_machine::{Failure, FailureKind};

use super::World;
use super::host::Behaviour;
use crate::simulation::data::database::{CONVERTED_MODEL, Write};
use crate::simulation::data::listener::Obstacle;

impl World {
    pub(super) fn review_fence(&mut self, id: MemberId) {
        let now = self.now;
        let member = self.member_mut(id);
        let boot_ms = member.boot_ms(now);
        let machine = member.agent.machine.as_ref().filter(|_| member.is_awake());
        let data = &mut member.host.data;
        let idle = machine.filter(|it| !it.is_restart_progressing(boot_ms));
        data.listener.has_given_up = idle.is_some();
        let idle = idle.filter(|_| data.fence.is_some());
        let Some(probe) = idle.and_then(|it| it.memory.probe.as_ref()) else {
            data.listener.cause = None;
            return;
        };
        let earlier = data
            .listener
            .cause
            .map(|(cause, since_ms)| (cause, now - since_ms));
        match review(&data.records, &probe.database, probe.responds(), earlier) {
            Review::Keep(cause) if earlier.is_some_and(|it| it.0 == cause) => {}
            Review::Keep(cause) => data.listener.cause = Some((cause, now)),
            Review::LetIn => {
                data.set_terms(None);
                self.coverage.record_situation("an idle fence is lifted");
            }
        }
    }

    /// Runs the unit's `ExecStop=`, which is admitted only to a verified database.
    pub(super) fn run_stop_command(&mut self, id: MemberId) {
        self.with_data(id, |model| {
            let data = &mut model.host.data;
            data.listener.has_stopped_database = true;
            if data.listener.obstacle == Some(Obstacle::StopWrites)
                && !data.records.has_started()
                && let Some(Fence(name)) = &mut data.fence
            {
                name.push(Fence::ADMITTED);
                let write = Write::draw(model.random, &Default::default());
                model.write(CONVERTED_MODEL, write, true);
            }
        });
    }

    pub(super) fn step_aside(&mut self, id: MemberId, binary: Digest) {
        let data = &mut self.member_mut(id).host.data;
        if data.listener.terms.is_some() && data.records.can_start_on_own_files(binary) {
            data.set_terms(Some(Terms::Nobody));
            data.listener.has_stepped_aside = true;
            self.coverage.record_situation("a host steps aside");
        }
    }

    /// Runs the unit's `ExecStartPre=`.
    pub(super) fn run_start_command(&self, id: MemberId) -> Result<(), Failure> {
        match self.member(id).host.data.meets(Obstacle::StartFails) {
            true => Err(Failure::new(FailureKind::Transient, "the port is in use")),
            false => Ok(()),
        }
    }

    /// Runs the unit's `ExecStartPost=`.
    pub(super) fn run_post_start_command(&mut self, id: MemberId) {
        let host = &mut self.member_mut(id).host;
        if let Some(process) = &mut host.model.running
            && host.data.meets(Obstacle::ProcessKilled)
        {
            process.behaviour = Behaviour::CrashesAtStart;
        }
    }
}
