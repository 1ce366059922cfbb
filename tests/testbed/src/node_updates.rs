//! Computes per-node timings for the scenario report, by grouping the step events in the journal
//! into node updates. A node update covers one node from its grant to its result. A rollback of the
//! node counts as a separate update. Staging, which downloads and verifies the binary, happens
//! before the grant and is timed separately.
//!
//! Step durations come from the journal. The process start and exit times that `observer` reads
//! from `/proc` separate the overhead of aegis-updates from the time that the database takes.

use crate::observations::{Observations, Process};

/// A journal event in which a node entered a step or status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepFact {
    pub at_ms: u64,
    pub node: String,
    /// The name of the step or node status in the API, such as `Granted`, `Draining` or `Updated`.
    pub step: String,
    /// The Raft term of the event.
    pub term: u64,
    /// Whether the node's daemon was the leader at that moment.
    pub is_leader: bool,
}

/// One update or rollback of one node, from its first disruptive step to its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUpdate {
    pub node: String,
    pub term: u64,
    /// Whether the node's daemon was the leader when the update started.
    pub is_leader: bool,
    pub begin_ms: u64,
    /// `None` if the update has not ended.
    pub end_ms: Option<u64>,
    /// The steps in order, each with the time at which it was entered. The last one of a finished
    /// update is its result.
    pub steps: Vec<(String, u64)>,
}

/// The time that aegis-updates itself adds to a node update. It excludes configured waits and the
/// time that the database takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Overhead {
    /// From the end of the previous update to this one's drain. It covers any leadership transfer,
    /// the grant, and the drain permit.
    pub scheduling_ms: u64,
    /// The time in `Flushing`, `BackingUp` and `Swapping`.
    pub files_ms: u64,
    /// From the exit of the old process to the start of the new one.
    pub stop_to_start_ms: u64,
    /// From the start of the new process until `Verifying` is entered.
    pub detection_ms: u64,
}

/// The statuses of a node that has not been disrupted.
const BEFORE_GRANT: [&str; 3] = ["Pending", "Staging", "Staged"];
/// The statuses that end a node update.
const RESULTS: [&str; 5] = [
    "Updated",
    "RolledBack",
    "Failed",
    "NeedsOperator",
    "Skipped",
];
const GRANTED: &str = "Granted";
const ROLLBACK: &str = "RollingBack";
const DRAINING: &str = "Draining";

impl NodeUpdate {
    /// Returns the total time spent in `step`, or `None` if the update never completed that step.
    pub fn duration_ms(&self, step: &str) -> Option<u64> {
        let durations_ms: Vec<u64> = self
            .steps
            .windows(2)
            .filter_map(|pair| match pair {
                [(name, begin), (_, end)] if name == step => Some(end.saturating_sub(*begin)),
                _ => None,
            })
            .collect();
        (!durations_ms.is_empty()).then(|| durations_ms.iter().sum())
    }

    /// Returns the current step, or the result if the update has ended.
    pub fn last_step(&self) -> &str {
        self.steps.last().map_or("", |(name, _)| name)
    }

    /// Returns whether this restores the node's previous release.
    pub fn is_rollback(&self) -> bool {
        self.steps
            .iter()
            .any(|(name, _)| name == ROLLBACK || name == "RolledBack")
    }

    fn entered_ms(&self, step: &str) -> Option<u64> {
        self.steps
            .iter()
            .find(|(name, _)| name == step)
            .map(|(_, at_ms)| *at_ms)
    }
}

/// Groups step events into node updates, ordered by start time.
pub fn node_updates(facts: &[StepFact]) -> Vec<NodeUpdate> {
    let mut facts: Vec<&StepFact> = facts.iter().collect();
    facts.sort_by_key(|fact| fact.at_ms);
    let mut updates: Vec<NodeUpdate> = Vec::new();
    for fact in facts {
        let open = updates
            .iter_mut()
            .rev()
            .find(|update| update.node == fact.node && update.end_ms.is_none());
        match open {
            Some(update) if !starts_new_update(update, fact) => {
                update.steps.push((fact.step.clone(), fact.at_ms));
                if ends_update(&fact.step) {
                    update.end_ms = Some(fact.at_ms);
                }
            }
            // A final or pre-grant status without an open update needs no entry: the node was not
            // disrupted.
            None if ends_update(&fact.step) => {}
            open => {
                // This event starts an update, so close any update of the node that is still open.
                if let Some(update) = open {
                    update.end_ms = Some(fact.at_ms);
                }
                updates.push(NodeUpdate {
                    node: fact.node.clone(),
                    term: fact.term,
                    is_leader: fact.is_leader,
                    begin_ms: fact.at_ms,
                    end_ms: None,
                    steps: vec![(fact.step.clone(), fact.at_ms)],
                });
            }
        }
    }
    updates
}

/// Returns the time from the first `Staging` to the first `Staged` for each node that staged,
/// sorted by node name.
pub fn staging_ms(facts: &[StepFact]) -> Vec<(String, u64)> {
    let mut nodes: Vec<&String> = facts.iter().map(|fact| &fact.node).collect();
    nodes.sort();
    nodes.dedup();
    let first_entered_ms = |node: &String, step: &str| {
        let is_step_entry = |fact: &&StepFact| fact.node == *node && fact.step == step;
        facts
            .iter()
            .filter(is_step_entry)
            .map(|fact| fact.at_ms)
            .min()
    };
    nodes
        .into_iter()
        .filter_map(|node| {
            let duration_ms = first_entered_ms(node, "Staged")?
                .checked_sub(first_entered_ms(node, "Staging")?)?;
            Some((node.clone(), duration_ms))
        })
        .collect()
}

/// Returns the overhead of the update at `index`, or `None` if it has not ended or did not restart
/// the database.
pub fn overhead(
    node_updates: &[NodeUpdate],
    index: usize,
    observations: &Observations,
) -> Option<Overhead> {
    let update = node_updates.get(index)?;
    let end_ms = update.end_ms?;
    let (old_end_ms, new_process) =
        find_restart(observations, &update.node, update.begin_ms, end_ms)?;
    let previous_end_ms = node_updates
        .iter()
        .filter_map(|other| other.end_ms)
        .filter(|end| *end <= update.begin_ms)
        .max();
    let file_steps = ["Flushing", "BackingUp", "Swapping"];
    let waiting_steps = [GRANTED, ROLLBACK];
    Some(Overhead {
        scheduling_ms: previous_end_ms.map_or(0, |end| update.begin_ms - end)
            + waiting_steps
                .iter()
                .filter_map(|step| update.duration_ms(step))
                .sum::<u64>(),
        files_ms: file_steps
            .iter()
            .filter_map(|step| update.duration_ms(step))
            .sum(),
        stop_to_start_ms: new_process.started_at_ms.saturating_sub(old_end_ms),
        detection_ms: update
            .entered_ms("Verifying")
            .map_or(0, |at_ms| at_ms.saturating_sub(new_process.started_at_ms)),
    })
}

impl Overhead {
    pub fn total_ms(&self) -> u64 {
        self.scheduling_ms + self.files_ms + self.stop_to_start_ms + self.detection_ms
    }
}

/// Returns whether `step` ends an update. A status from before the grant does too, because it means
/// that the update was reverted.
fn ends_update(step: &str) -> bool {
    RESULTS.contains(&step) || BEFORE_GRANT.contains(&step)
}

/// Returns whether `fact` starts a new update instead of continuing `open`.
///
/// A grant starts an update, and the drain that follows belongs to it. Any other drain starts a new
/// update, because it implies a grant that is missing from the events.
fn starts_new_update(open: &NodeUpdate, fact: &StepFact) -> bool {
    match fact.step.as_str() {
        GRANTED | ROLLBACK => open.last_step() != fact.step,
        DRAINING => ![GRANTED, ROLLBACK, DRAINING].contains(&open.last_step()),
        _ => false,
    }
}

/// Returns the exit time of the process that was stopped in the interval, and the process that
/// replaced it.
fn find_restart<'a>(
    observations: &'a Observations,
    node: &str,
    from_ms: u64,
    to_ms: u64,
) -> Option<(u64, &'a Process)> {
    let node_processes = || {
        observations
            .processes
            .iter()
            .filter(|process| process.database == node)
    };
    let old_end_ms = node_processes()
        .filter_map(|process| process.ended_at_ms)
        .filter(|ended| (from_ms..=to_ms).contains(ended))
        .min()?;
    let old = node_processes().find(|process| process.ended_at_ms == Some(old_end_ms))?;
    let new = node_processes()
        .filter(|process| process.started_at_ms > old.started_at_ms)
        .min_by_key(|process| process.started_at_ms)?;
    Some((old_end_ms, new))
}

#[cfg(test)]
mod tests {
    use super::super::process::ProcessInstance;
    use super::*;

    fn facts(rows: &[(u64, &str, &str)]) -> Vec<StepFact> {
        rows.iter()
            .map(|(at_ms, node, step)| StepFact {
                at_ms: *at_ms,
                node: (*node).to_owned(),
                step: (*step).to_owned(),
                term: 3,
                is_leader: false,
            })
            .collect()
    }

    fn process(pid: u32, started_at_ms: u64, ended_at_ms: Option<u64>) -> Process {
        let instance = ProcessInstance {
            pid,
            start_ticks: started_at_ms / 10,
        };
        Process {
            database: "n1".to_owned(),
            instance,
            started_at_ms,
            ended_at_ms,
            digest: None,
        }
    }

    #[test]
    fn update_and_rollback_are_grouped_separately() {
        let facts = facts(&[
            (1, "n1", "Staged"),
            (9, "n1", "Granted"),
            (10, "n1", "Draining"),
            (20, "n1", "Restarting"),
            (30, "n1", "Failed"),
            (40, "n1", "RollingBack"),
            (41, "n1", "Draining"),
            (60, "n1", "RolledBack"),
            (70, "n2", "Updated"),
        ]);
        let node_updates = node_updates(&facts);
        assert_eq!(node_updates.len(), 2, "{node_updates:?}");
        assert_eq!(
            (
                node_updates[0].begin_ms,
                node_updates[0].end_ms,
                node_updates[0].last_step()
            ),
            (9, Some(30), "Failed")
        );
        assert_eq!(
            (
                node_updates[1].begin_ms,
                node_updates[1].end_ms,
                node_updates[1].last_step()
            ),
            (40, Some(60), "RolledBack")
        );
        assert_eq!(node_updates[1].duration_ms("Draining"), Some(19));
        assert!(node_updates[1].is_rollback() && !node_updates[0].is_rollback());
    }

    #[test]
    fn staging_is_timed_for_each_node_that_staged() {
        let facts = facts(&[
            (5, "n2", "Staging"),
            (6, "n1", "Staging"),
            (30, "n2", "Staged"),
            (40, "n2", "Granted"),
            (50, "n3", "Updated"),
        ]);
        assert_eq!(staging_ms(&facts), [("n2".to_owned(), 25)]);
    }

    #[test]
    fn second_drain_starts_new_update() {
        let facts = facts(&[
            (1, "n1", "Draining"),
            (2, "n1", "BackingUp"),
            (3, "n1", "Draining"),
        ]);
        let node_updates = node_updates(&facts);
        assert_eq!(node_updates.len(), 2, "{node_updates:?}");
        assert_eq!(
            (node_updates[0].end_ms, node_updates[1].end_ms),
            (Some(3), None)
        );
    }

    #[test]
    fn revert_ends_update() {
        let facts = facts(&[
            (1, "n1", "Granted"),
            (2, "n1", "Draining"),
            (5, "n1", "Staged"),
        ]);
        let node_updates = node_updates(&facts);
        assert_eq!(node_updates.len(), 1, "{node_updates:?}");
        assert_eq!(
            (node_updates[0].end_ms, node_updates[0].last_step()),
            (Some(5), "Staged")
        );
    }

    #[test]
    fn overhead_excludes_database_time() {
        let facts = facts(&[
            (500, "n2", "Draining"),
            (900, "n2", "Updated"),
            (950, "n1", "Granted"),
            (1_000, "n1", "Draining"),
            (2_000, "n1", "Flushing"),
            (2_001, "n1", "BackingUp"),
            (2_010, "n1", "Swapping"),
            (2_015, "n1", "Restarting"),
            (4_000, "n1", "Verifying"),
            (9_000, "n1", "Updated"),
        ]);
        let observations = Observations {
            processes: vec![process(1, 0, Some(3_900)), process(2, 3_930, None)],
            ..Observations::default()
        };
        let node_updates = node_updates(&facts);
        let measured = overhead(&node_updates, 1, &observations);
        assert_eq!(
            measured,
            Some(Overhead {
                scheduling_ms: 100,
                files_ms: 15,
                stop_to_start_ms: 30,
                detection_ms: 70
            })
        );
        assert_eq!(
            overhead(&node_updates, 0, &observations),
            None,
            "n2 was not restarted"
        );
    }
}
