//! Words the daemon's advice for callers of the library. The daemon itself advises users of the
//! command line.

use aegis_updates_api::problem::Problem;

/// The remedy for each error code that a caller can resolve. The others need an operator, and keep
/// the daemon's advice.
#[rustfmt::skip]
const REMEDIES: &[(&str, &str)] = &[
    ("direction_needed", "call `resume_plan_forward` or `roll_back_plan`"),
    ("downgrade", "to downgrade, set `PlanOptions::allow_downgrade` and call `create_plan_with`"),
    ("drift", "to replace the installed binary, set `PlanOptions::allow_drift` and call `create_plan_with`"),
    ("epoch_fenced", "call `cancel_plan`, and then create a new plan"),
    ("maker_unknown", "connect with an operator's token, through `Connection::member`"),
    ("no_second_node", "if downtime is acceptable, set `PlanOptions::allow_downtime` and call `create_plan_with`"),
    ("node_busy", "call `wait_for_plan` or `cancel_plan` for that plan"),
    ("not_approved", "ask an approver to call `approve_plan`, or to run `aegis-updates plan approve PLAN --key FILE --token-file FILE`"),
    ("not_in_plan", "call `get_plan` to list the plan's nodes"),
    ("plan_live", "call `wait_for_plan` or `cancel_plan` for that plan"),
    ("quorum_lost", "restore a majority of the members; until then, `cluster_status` and `plan_report` work without `require_quorum`"),
    ("quorum_unsafe", "set `PlanOptions::max_unavailable` to `Auto` to update as many nodes at once as is safe"),
    ("revision_mismatch", "review the plan again with `plan_report`"),
    ("too_far", "roll that intermediate version first"),
    ("too_many_pending", "call `execute_plan` or `cancel_plan` for a pending plan; `list_plans` lists them"),
    ("took_back", "to roll forward again, create a new plan"),
    ("unauthorized", "pass a valid token to `Connection::member`; `aegis-updates token create --role ROLE` creates one"),
    ("unknown_node", "call `cluster_status` to list the nodes"),
    ("unknown_plan", "call `list_plans` to list the plans"),
    ("way_back_needed", "set `PlanOptions::back_up_data`, and unset `PlanOptions::irreversible`"),
    ("window_too_short", "set a longer `PlanOptions::window` or a shorter `Deadlines::soak`"),
    ("wrong_node_status", "call `get_plan` to see the status of each node"),
    ("wrong_status", "call `plan_report` to see the plan's status"),
];

/// The flags that the daemons' messages advise, each with its counterpart in the library.
const OPTIONS: &[(&str, &str)] = &[
    // These two methods also apply to rollbacks.
    ("--accept-loss", "UpdateOrchestrator::accept_loss"),
    ("--skip-rehearsal", "UpdateOrchestrator::skip_rehearsal"),
    ("--allow-downgrade", "PlanOptions::allow_downgrade"),
    ("--allow-downtime", "PlanOptions::allow_downtime"),
    ("--allow-drift", "PlanOptions::allow_drift"),
    ("--back-up-data", "PlanOptions::back_up_data"),
    ("--file", "PlanOptions::file"),
    ("--hard-fork", "PlanOptions::hard_fork"),
    ("--irreversible", "PlanOptions::irreversible"),
    ("--nodes", "PlanOptions::nodes"),
    ("--restore-copy", "PlanOptions::restore_copy"),
    ("--sha256", "PlanOptions::sha256"),
    ("--url", "PlanOptions::binary_url"),
    ("--drain-timeout", "Deadlines::drain"),
    ("--health-grace", "Deadlines::health_grace"),
    ("--rejoin-deadline", "Deadlines::rejoin"),
    ("--staging-deadline", "Deadlines::staging"),
    ("--start-timeout", "Deadlines::start"),
    ("--stop-timeout", "Deadlines::stop"),
    ("--verify-deadline", "Deadlines::verify"),
];

/// Returns the message of an error response, followed by its remedy.
pub(crate) fn describe(problem: &Problem) -> String {
    let own = REMEDIES.iter().find(|(code, _)| *code == problem.code);
    let remedy = own.map_or(problem.remedy.as_str(), |(_, remedy)| *remedy);
    if remedy.is_empty() {
        return name_options(problem.error.clone());
    }
    name_options(format!("{}; {remedy}", problem.error))
}

/// Appends the library's name for each flag in `message`. Hosts report their advice as text, so it
/// cannot be replaced.
pub(crate) fn name_options(message: String) -> String {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '-';
    let names: Vec<String> = OPTIONS
        .iter()
        .filter(|(flag, _)| message.split(is_separator).any(|word| word == *flag))
        .map(|(flag, option)| format!("{flag} is `{option}`"))
        .collect();
    if names.is_empty() {
        return message;
    }
    format!("{message}. In the library, {}", names.join(", and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_remedy_is_for_a_code_of_the_api() {
        let catalog = include_str!("../docs/reference/error-codes.md");
        for (code, _) in REMEDIES {
            assert!(catalog.contains(&format!("`{code}`")), "{code}");
        }
    }

    #[test]
    fn only_whole_flags_are_named() {
        assert_eq!(
            name_options("see --url-allow, or add `--allow-drift`".to_owned()),
            "see --url-allow, or add `--allow-drift`. In the library, --allow-drift is `PlanOptions::allow_drift`"
        );
    }
}
