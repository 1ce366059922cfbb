//! Grows the stored state of stopped daemons to that of the largest cluster with a full history.

use std::path::Path;

use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::base::limits::{NODES_MAX, RECENT_PLANS_KEPT};
use aegis_updates_model::plans::findings::FindingKind;
use rocksdb::{DB, IteratorMode, Options, WriteBatch};

/// About as many notes as a node gets in a roll of Aegis.
const NOTES: usize = 6;

/// Adds nodes whose daemons are at `dead_address`, and copies of the last plan that cover them all.
/// Returns the size of the state in bytes.
pub fn inflate(raft_directory: &Path, dead_address: &str) -> usize {
    let path = raft_directory.join("db");
    let columns = DB::list_cf(&Options::default(), &path).unwrap();
    let database = DB::open_cf(&Options::default(), &path, columns).unwrap();
    let column = database.cf_handle("state").unwrap();
    let rows = database.iterator_cf(column, IteratorMode::Start);
    let rows = rows.map(Result::unwrap);
    let rows = rows.map(|(key, value)| (key.into_vec(), value.into_vec()));
    let mut state = persistence::restore(rows).unwrap();
    add_nodes(&mut state, dead_address);
    add_plans(&mut state);

    let mut batch = WriteBatch::default();
    for (key, value) in persistence::all_rows(&state).unwrap() {
        batch.put_cf(column, key, value);
    }
    let size = batch.size_in_bytes();
    database.write(batch).unwrap();
    database.flush_cf(column).unwrap();
    size
}

fn add_nodes(state: &mut State, dead_address: &str) {
    let template = state.nodes.values().next().unwrap().clone();
    for number in state.nodes.len()..NODES_MAX {
        let mut node = template.clone();
        node.name = format!("far{number}").parse().unwrap();
        node.member = MemberId(state.head.next_member);
        node.key = Some(Digest::of(node.name.as_str().as_bytes()));
        node.address = format!("http://{dead_address}");
        node.api = node.address.clone();
        node.peer = dead_address.to_owned();
        state.head.next_member += 1;
        state.nodes.insert(node);
    }
}

fn add_plans(state: &mut State) {
    let template = state.plans.values().next_back().unwrap().clone();
    let progress = template.nodes.values().next().unwrap();
    while state.plans.len() < RECENT_PLANS_KEPT {
        state.head.plans_created += 1;
        let mut plan = template.clone();
        plan.id = PlanId(state.head.plans_created);
        for name in state.nodes.keys() {
            let mut progress = progress.clone();
            for note in 0..NOTES {
                let digest = Digest::of(format!("{} {name} {note}", plan.id).as_bytes());
                progress.data_notes.push(format!("compared {digest}"));
                progress.data_kinds.push(FindingKind::Detail);
            }
            plan.nodes.insert(name.clone(), progress);
        }
        state.plans.insert(plan);
    }
}
