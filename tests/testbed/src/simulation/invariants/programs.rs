//! Checks on how a host uses its operator-defined programs: the checks that approve an updated
//! database, and the hooks of a plan.
//!
//! A node is reported as updated only after its checks passed. A check fails the node only by an
//! explicit failure, never by giving no result. Hooks run during an update and never during a
//! rollback. A serving database whose hook failed is not stopped.

use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::observation::Answer;

/// The outcome of one run of a host's checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Yes,
    No,
    Silence,
}

/// The message of a failed check in the simulation.
pub const OBJECTION: &str = "its check has an objection";

/// Checks that a host's result agrees with `checked`, the newest outcome of its checks for the same
/// generation.
pub fn answered(answer: &Answer, checked: Option<Verdict>) -> Result<(), String> {
    let wanted = match answer {
        Answer::Updated { .. } => Verdict::Yes,
        Answer::Failed { detail, .. } if detail.contains(OBJECTION) => Verdict::No,
        _ => return Ok(()),
    };
    if checked == Some(wanted) {
        Ok(())
    } else {
        Err(format!(
            "reports {answer:?}, but its check returned {checked:?}"
        ))
    }
}

/// Checks that a host runs exactly the configured hooks for an update, and none for a rollback.
pub fn hooks(run: &[NodeName], asked: &[NodeName], goes_back: bool) -> Result<(), String> {
    let wanted = if goes_back { &[] } else { asked };
    if run == wanted {
        Ok(())
    } else {
        Err(format!("runs the hooks {run:?} instead of {wanted:?}"))
    }
}

/// Checks that a host does not stop a healthy database after one of its hooks failed.
pub fn stopped(hook_failed: bool) -> Result<(), String> {
    if hook_failed {
        Err("stops a healthy database after its hook failed".to_owned())
    } else {
        Ok(())
    }
}

#[test]
fn an_update_against_its_check_and_hooks_that_are_left_out_or_not_heeded() {
    use aegis_updates_core::base::failure::Class;
    use aegis_updates_core::fleet::observation::Rejoin;
    use aegis_updates_core::plans::progress::Step;

    let rejoin = Rejoin::Own;
    let failed = Answer::Failed {
        step: Step::Soaking,
        class: Class::HealthGateFailed,
        detail: OBJECTION.to_owned(),
    };
    let verdicts = [Verdict::Yes, Verdict::No, Verdict::Silence].map(Some);
    let judged = |answer| verdicts.map(|verdict| answered(&answer, verdict).is_ok());
    assert_eq!(judged(Answer::Updated { rejoin }), [true, false, false]);
    assert_eq!(judged(failed), [false, true, false]);
    assert!(answered(&Answer::Updated { rejoin }, None).is_err());
    let asked = ["migrate".parse().unwrap()];
    assert_eq!(hooks(&asked, &asked, false), Ok(()));
    assert!(hooks(&[], &asked, false).is_err() && hooks(&asked, &asked, true).is_err());
    assert!(stopped(false).is_ok() && stopped(true).is_err());
}
