//! Cases for a database without a data directory.

use super::*;

/// Returns the models that a refusal asks the operator to accept, or nothing if there is no refusal.
pub(super) fn needed_consent<T>(result: Result<T, Objection>) -> Vec<String> {
    match result {
        Ok(_) => Vec::new(),
        Err(Objection::WouldLose { consent, .. }) => Vec::from_iter(consent.models),
        Err(objection) => panic!("{objection}"),
    }
}

/// Starts the database again without a data directory, so that it holds no records.
pub(super) fn start_in_memory(host: &mut ModelHost<'_>) {
    host.host.data.is_in_memory = true;
    crash(host);
}

#[test]
fn node_in_memory_is_never_taken_for_empty() {
    with_host(DataConfig::default(), |host| {
        start_in_memory(host);
        let rollback = requested_rollback(Digest::of(b"old"));
        for mut task in [update_to("new"), rollback] {
            let rehearsed = complete(procedure::rehearse(host, &task));
            assert_eq!(needed_consent(rehearsed), ["timeseries"]);
            let protected = complete(procedure::protect(host, &task));
            assert_eq!(needed_consent(protected), ["timeseries"]);
            task.policy.accept_loss.insert("timeseries".to_owned());
            complete(procedure::rehearse(host, &task)).unwrap();
        }
    });
}

#[test]
fn only_counted_records_block_an_automatic_rollback() {
    with_host(DataConfig::default(), |host| {
        start_in_memory(host);
        let task = DataTask::recovery(Digest::of(b"old"));
        complete(procedure::rehearse(host, &task)).unwrap();
        put(host, "keys", 1);
        let rehearsed = complete(procedure::rehearse(host, &task));
        assert_eq!(needed_consent(rehearsed), ["keys", "timeseries"]);
    });
}

/// Replaces the process, and returns the losses that the host then has to report.
fn losses_after_exit(host: &mut ModelHost<'_>, is_crash: bool) -> Vec<LostData> {
    if is_crash {
        let binary = running(host);
        host.host.crashes.push((host.now_ms, binary));
    }
    crash(host);
    // A repeated step must report nothing twice.
    for _ in 0..2 {
        complete(procedure::catch_up(host, false)).unwrap();
    }
    reported_losses(host)
}

#[test]
fn crash_of_a_node_that_was_last_seen_empty_is_a_possible_loss() {
    for (is_crash, expected) in [(true, vec![LostData::uncounted()]), (false, Vec::new())] {
        with_host(DataConfig::default(), |host| {
            start_in_memory(host);
            complete(procedure::catch_up(host, false)).unwrap();
            put(host, "keys", 1);
            assert_eq!(losses_after_exit(host, is_crash), expected);
        });
    }
}

#[test]
fn crash_of_a_node_with_a_data_directory_needs_no_count_of_its_memory() {
    with_host(DataConfig::default(), |host| {
        complete(procedure::catch_up(host, false)).unwrap();
        assert_eq!(losses_after_exit(host, true), []);
    });
}
