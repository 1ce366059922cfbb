//! A plan that would downgrade a node without `allow_downgrade` is rejected, both when it is
//! created and when it is executed.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, ExecutePlan};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use super::{apply_as_leader, assert_plan_ends, three_nodes};

fn create_plan(version: &str, allow_downgrade: bool) -> Command {
    Command::CreatePlan(Spec {
        release: Some(Release {
            version: version.parse().expect("the version is valid"),
            url: format!("http://origin/{version}"),
            sha256: Digest::of(version.as_bytes()),
            upgrades_from: None,
            back_up_data: false,
            hard_fork: false,
            irreversible: false,
        }),
        drain_ms: None,
        nodes: None,
        strategy: Strategy {
            allow_downgrade,
            ..Strategy::default()
        },
        data: Default::default(),
        kept_waits: Default::default(),
    })
}

/// All nodes run 1.1.0. After a plan for 1.1.5 is created, one node is upgraded to 1.2.0
/// externally, which makes that plan a downgrade.
#[test]
fn downgrade_is_rejected_at_create_and_execute() {
    let mut world = three_nodes(1);
    assert_plan_ends(&mut world, &Status::Completed);
    let mut state = world.oracle.state.clone();
    let is_downgrade =
        |result: &Result<(), Refusal>| matches!(result, Err(Refusal::Downgrade { .. }));

    let refused = apply_as_leader(&mut state, create_plan("1.0.0", false));
    assert!(is_downgrade(&refused), "{refused:?}");
    assert_eq!(
        apply_as_leader(&mut state, create_plan("1.0.0", true)),
        Ok(())
    );

    assert_eq!(
        apply_as_leader(&mut state, create_plan("1.1.5", false)),
        Ok(())
    );
    let plan = *state.plans.keys().next_back().expect("a plan was created");
    let node = state.nodes.values_mut().next().expect("there is a node");
    node.database.version = Some("1.2.0".to_owned());
    let execute = Command::ExecutePlan(ExecutePlan {
        plan,
        revision: None,
        preview_digest: None,
    });
    let refused = apply_as_leader(&mut state, execute);
    assert!(is_downgrade(&refused), "{refused:?}");
    assert_eq!(state.plans[&plan].status, Status::Pending);
}
