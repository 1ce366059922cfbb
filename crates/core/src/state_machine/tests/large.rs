//! Tests large clusters. The data written for one node must not grow with the cluster, and the
//! compact forms must lose no information.

use std::collections::BTreeMap;

use crate::fleet::intent::OthersHealthy;
use crate::fleet::node::Node;
use crate::plans::gates::Gate;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{Command, Purpose};
use crate::state_machine::image;
use crate::state_machine::table::encode;
use crate::state_machine::test_log::{Log, PLAN, name};

type Store = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes the changed rows to `store` and returns the number of bytes written. Asserts that the
/// store then holds exactly the state.
fn write(log: &mut Log, store: &mut Store) -> usize {
    let mut bytes = 0;
    for (key, value) in image::changed(&mut log.state).unwrap() {
        bytes += value.as_ref().map_or(0, Vec::len);
        match value {
            Some(value) => store.insert(key, value),
            None => store.remove(&key),
        };
    }
    assert!(
        store
            .clone()
            .into_iter()
            .eq(image::all(&log.state).unwrap())
    );
    let read = image::restore(store.clone().into_iter().rev()).unwrap();
    assert!(read == log.state);
    log.state = read;
    bytes
}

#[test]
fn a_step_of_one_node_does_not_write_the_others() {
    let (mut log, mut store) = (Log::rolling(60, Strategy::default()), Store::new());
    write(&mut log, &mut store);
    log.update(2);
    assert!(write(&mut log, &mut store) < 5_000);

    let mut whole = store.clone();
    whole.retain(|key, _| !key.starts_with(b"plan/"));
    whole.insert(
        format!("plan/{:020}", PLAN.0).into(),
        encode(&log.state.plans[&PLAN]).unwrap(),
    );
    let mut earlier = log.again();
    earlier.state = image::restore(whole.clone().into_iter()).unwrap();
    earlier.update(3);
    write(&mut earlier, &mut whole);
    earlier.state.plans.remove(&PLAN);
    write(&mut earlier, &mut whole);

    for number in 1..=50 {
        log.plan().nodes.remove(&name(number));
        write(&mut log, &mut store);
    }
}

#[test]
fn evidence_in_short_opens_no_gate_that_the_whole_of_it_would_not() {
    let mut log = Log::rolling(20, Strategy::default());
    let short = |log: &Log, sick: &[u64], unheard: u64| {
        let Command::Grant(mut grant) = log.grant(2, Purpose::Update, sick) else {
            unreachable!("it is a grant");
        };
        grant.evidence.retain(|seen| seen.node != name(unheard));
        grant.others =
            OthersHealthy::out_of(&mut grant.evidence, &grant.node, log.state.nodes.keys());
        assert_eq!(grant.evidence.len(), 1 + sick.len());
        Command::Grant(grant)
    };
    let well = short(&log, &[], 0);
    assert_eq!(log.refuses(1, well.clone()), None);
    assert_eq!(log.shut(short(&log, &[7], 0)), Some(Gate::Outsiders));
    assert_eq!(log.shut(short(&log, &[], 7)), Some(Gate::Outsiders));
    // The node count is unchanged, but the evidence does not cover the new node.
    let gone = log.state.nodes.remove(&name(20)).unwrap();
    log.state.nodes.insert(Node {
        name: name(21),
        ..gone
    });
    assert_eq!(log.shut(well), Some(Gate::Databases));
}
