//! Loads the files of the agent that a released package wrote.

use aegis_updates_host_managers::pm2::Evaluation;
use aegis_updates_host_os::testing::assert_kept;
use aegis_updates_node::host_machine::Ledger;
use aegis_updates_node::shared_binary::History;

#[test]
fn ledger_and_shared_binary_history_keep_every_field() {
    assert_kept::<Ledger>("/ledger.json");
    assert_kept::<History>("/shared-binary.json");
}

#[test]
fn ecosystem_evaluations_keep_every_field() {
    assert_kept::<Evaluation>(".ecosystem");
}
