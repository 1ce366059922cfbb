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
