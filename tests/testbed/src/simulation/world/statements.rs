//! Models the clients' statements, as a database counts them from its start.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::statements::{Counters, Counts};
use aegis_updates_node::host_machine::Input;

use super::World;

const STATEMENT_INTERVAL_MS: u64 = 10;

/// The failing share of one node's statements.
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    pub percent_on_initial_binary: u64,
    pub percent_on_release: u64,
    /// No statement fails before this time.
    pub from_ms: u64,
}

impl World {
    /// Reads the counters if the agent wants them.
    pub(super) fn read_statements(&mut self, id: MemberId) {
        let member = self.member(id);
        let (Some(workload), Some(process), Some(machine)) = (
            member.host.workload,
            &member.host.model.running,
            &member.agent.machine,
        ) else {
            return;
        };
        let at_ms = member.boot_ms(self.now);
        if !machine.wants_statements(at_ms) {
            return;
        }
        let percent = if process.digest == self.config.initial_binary {
            workload.percent_on_initial_binary
        } else {
            workload.percent_on_release
        };
        let since = |from_ms: u64| {
            self.now.saturating_sub(from_ms.max(process.started_ms)) / STATEMENT_INTERVAL_MS
        };
        let all = Counts {
            total: since(0),
            failed: since(workload.from_ms) * percent / 100,
            duration_ms: 0,
        };
        let reading = Ok(Counters {
            all,
            own: Counts::default(),
        });
        self.send_input(id, Input::Statements { at_ms, reading });
    }
}
