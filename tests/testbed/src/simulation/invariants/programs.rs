//! A host's own programs. A node is updated only after its checks said yes, and fails only by their no, never by their
//! silence. The plan's hooks run on the way forward and never on the way back, and a serving database whose hook failed is
//! not stopped.

use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::observation::Answer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Yes,
    No,
    Silence,
}

/// What a failed check says.
pub const OBJECTION: &str = "its check has an objection";

/// `checked`: the newest verdict on the work that is answered.
pub fn answered(answer: &Answer, checked: Option<Verdict>) -> Result<(), String> {
    let wanted = match answer {
        Answer::Updated { .. } => Verdict::Yes,
        Answer::Failed { detail, .. } if detail.contains(OBJECTION) => Verdict::No,
        _ => return Ok(()),
    };
    match checked == Some(wanted) {
        true => Ok(()),
        false => Err(format!("answers {answer:?}, its check said {checked:?}")),
    }
}

pub fn hooks(run: &[NodeName], asked: &[NodeName], goes_back: bool) -> Result<(), String> {
    let wanted = if goes_back { &[] } else { asked };
    match run == wanted {
        true => Ok(()),
        false => Err(format!("runs the hooks {run:?} instead of {wanted:?}")),
    }
}

pub fn stopped(hook_failed: bool) -> Result<(), String> {
    match hook_failed {
        true => Err("stops a healthy database after its hook failed".to_owned()),
        false => Ok(()),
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
