//! I21: a rollback is possible until the plan's point of no return. After it, a rollback request is
//! rejected before it starts, and no rollback happens automatically.

use std::collections::BTreeSet;

use aegis_updates_core::journal::fact::Fact;

use crate::tape::{Line, Tape};

pub fn check(tape: &Tape) -> Vec<String> {
    let (mut passed, mut found) = (BTreeSet::new(), Vec::new());
    for written in tape.all_facts() {
        match &written.fact {
            Fact::NoReturn { plan, .. } => drop(passed.insert(*plan)),
            Fact::PlanStatus { plan, to, .. } if to == "RollingBack" && passed.contains(plan) => {
                found.push(format!(
                    "{plan} started a rollback after its point of no return"
                ));
            }
            Fact::Granted {
                plan, node, goal, ..
            } if goal == "rollback" && passed.contains(plan) => {
                found.push(format!(
                    "{node} was granted a rollback after the point of no return of {plan}"
                ));
            }
            _ => {}
        }
    }
    for line in &tape.lines {
        let Line::Back { plan, refused } = line else {
            continue;
        };
        match (passed.contains(plan), refused.as_deref()) {
            (true, Some("past_no_return")) | (false, None) => {}
            (true, other) => found.push(format!(
                "{plan} is past its point of no return, but a rollback request returned {other:?}"
            )),
            (false, Some(why)) => found.push(format!(
                "the rollback of {plan} was rejected before its point of no return: {why}"
            )),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::base::ids::PlanId;

    use super::super::fabricated::{all_healthy, fact, good, granted, node};
    use super::*;

    #[test]
    fn a_way_back_that_is_shut_too_early_or_open_too_long_is_found() {
        let plan = PlanId(1);
        let passed = || {
            fact(
                50,
                2,
                Fact::NoReturn {
                    plan,
                    node: node("n2"),
                },
            )
        };
        let asked = |refused: Option<&str>| Line::Back {
            plan,
            refused: refused.map(str::to_owned),
        };
        let turned = Fact::PlanStatus {
            plan,
            from: "InProgress".to_owned(),
            to: "RollingBack".to_owned(),
            detail: None,
        };
        let goes_back = || granted(51, "n2", 2, "rollback", all_healthy());
        for (lines, violations) in [
            (vec![goes_back(), asked(None)], 0),
            (vec![passed(), asked(Some("past_no_return"))], 0),
            (vec![asked(Some("past_no_return"))], 1),
            (vec![passed(), asked(None)], 1),
            (vec![passed(), goes_back()], 1),
            (vec![passed(), fact(51, 2, turned)], 1),
        ] {
            let mut tape = good();
            tape.lines.extend(lines.clone());
            assert_eq!(check(&tape).len(), violations, "{lines:?}");
        }
    }
}
