//! Simulation checks on how a host uses two kinds of operator-defined program. A host's checks
//! decide whether its updated database is acceptable. A plan's hooks are programs, such as a
//! migration, that run as part of each node's update.
//!
//! A node is reported as updated only after its checks passed. A check fails the node only by an
//! explicit failure, never by giving no result. Hooks never run during a rollback. A serving
//! database whose hook failed is not stopped.

use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::fleet::observation::IntentResult;

/// The outcome of one run of a host's checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckOutcome {
    Passed,
    Failed,
    NoResult,
}

/// The message of a failed check in the simulation.
pub const CHECK_FAILURE: &str = "the simulated check failed";

/// Checks that a host's result agrees with `checked`, the newest outcome of its checks for the same
/// update. `None` means that they have not run.
pub fn check_result(result: &IntentResult, checked: Option<CheckOutcome>) -> Result<(), String> {
    let expected = match result {
        IntentResult::Updated { .. } => CheckOutcome::Passed,
        IntentResult::Failed { detail, .. } if detail.contains(CHECK_FAILURE) => {
            CheckOutcome::Failed
        }
        _ => return Ok(()),
    };
    if checked == Some(expected) {
        Ok(())
    } else {
        Err(format!(
            "reports {result:?}, but its check returned {checked:?}"
        ))
    }
}

/// Checks that a host runs exactly the configured hooks for an update, and none for a rollback.
pub fn check_hooks(
    executed: &[HookName],
    configured: &[HookName],
    is_rollback: bool,
) -> Result<(), String> {
    let expected = if is_rollback { &[] } else { configured };
    if executed == expected {
        Ok(())
    } else {
        Err(format!(
            "runs the hooks {executed:?} instead of {expected:?}"
        ))
    }
}

/// Checks that a host does not stop a healthy database after one of its hooks failed.
pub fn check_stop(hook_failed: bool) -> Result<(), String> {
    if hook_failed {
        Err("stops a healthy database after its hook failed".to_owned())
    } else {
        Ok(())
    }
}

#[test]
fn catches_ignored_checks_and_hooks() {
    use aegis_updates_model::base::failure::Class;
    use aegis_updates_model::fleet::observation::Rejoin;
    use aegis_updates_model::plans::progress::Step;

    let rejoin = Rejoin::SelfCheck;
    let failed = IntentResult::Failed {
        step: Step::Soaking,
        class: Class::HealthGateFailed,
        detail: CHECK_FAILURE.to_owned(),
    };
    let verdicts = [
        CheckOutcome::Passed,
        CheckOutcome::Failed,
        CheckOutcome::NoResult,
    ]
    .map(Some);
    let accepted = |answer| verdicts.map(|verdict| check_result(&answer, verdict).is_ok());
    assert_eq!(
        accepted(IntentResult::Updated { rejoin }),
        [true, false, false]
    );
    assert_eq!(accepted(failed), [false, true, false]);
    assert!(check_result(&IntentResult::Updated { rejoin }, None).is_err());
    let configured = ["migrate".parse().unwrap()];
    assert_eq!(check_hooks(&configured, &configured, false), Ok(()));
    assert!(
        check_hooks(&[], &configured, false).is_err()
            && check_hooks(&configured, &configured, true).is_err()
    );
    assert!(check_stop(false).is_ok() && check_stop(true).is_err());
}
