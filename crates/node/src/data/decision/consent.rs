//! Permits a proposed start only with the operator's *consent* to each of its losses, and otherwise builds
//! the refusal that the operator reads.
//!
//! The operator consents with `--accept-loss`, which covers the models that it names. The special name
//! `other-files` covers the files that belong to no known model, and also the models in
//! `Layout::in_other_files`. An automatic rollback has no consent, so it proceeds only if it lists no loss.

use aegis_updates_model::data::{
    Action, Amount, Consent, DataError, Finding, Loss, Objection, Start, Storage, models_of,
};

use super::proposal::Proposal;
use crate::data::evidence::{Facts, Live, Stop};

/// Returns the proposed start if the consent covers every loss, and adds a note for the operator (a
/// `Finding`) about each. Otherwise returns a refusal that lists the losses without consent, and the
/// option that would accept them.
pub(super) fn require_consent(facts: &Facts, proposal: Proposal) -> Result<Start, Stop> {
    let Proposal { losses, mut start } = proposal;
    let policy = &facts.task.policy;
    let checked = Consent::check(policy, &models_of(&losses), &facts.layout.in_other_files);
    let Err(consent) = checked else {
        let accepted = losses.into_iter().map(Finding::Accepted);
        start.findings.extend(accepted);
        return Ok(start);
    };
    let mut refused = losses;
    refused.retain(|loss| !facts.consent_covers(&loss.model));
    Err(Stop::Objection(Objection::WouldLose {
        action: refused_action(facts, &refused),
        login: denial_to_blame(facts, &refused).cloned(),
        consent,
        is_only_in_memory: refused.iter().all(|loss| ends_with_process(facts, loss)),
        losses: refused,
    }))
}

/// Chooses the `Action`, which selects the wording and the advice of the refusal.
fn refused_action(facts: &Facts, refused: &[Loss]) -> Action {
    if facts.task.is_rollback {
        Action::Rollback
    } else if facts.layout.storage == Storage::Memory {
        Action::RestartInMemory
    } else if refused.iter().any(|loss| is_caused_by_release(facts, loss)) {
        Action::BadRelease
    } else {
        Action::Restart
    }
}

/// Returns why the database has denied the daemon access, if that is why a refused model in memory could
/// not be counted or exported.
fn denial_to_blame<'a>(facts: &'a Facts, refused: &'a [Loss]) -> Option<&'a DataError> {
    // Without a data directory, a rollback needs consent even with access, so a plain retry cannot help.
    if facts.layout.storage == Storage::Memory && facts.task.is_rollback {
        return None;
    }
    let in_memory = refused
        .iter()
        .filter(|loss| facts.layout.in_memory.contains(&loss.model));
    let mut causes = in_memory.filter_map(|loss| match &loss.amount {
        Amount::Uncounted => facts.live.failure(),
        Amount::NotServed { why, .. } => Some(why),
        _ => None,
    });
    causes.find(|why| why.is_access_denied())
}

/// Whether the records are gone once the running process exits, whichever binary follows it.
fn ends_with_process(facts: &Facts, loss: &Loss) -> bool {
    let is_in_files = matches!(loss.amount, Amount::Files(_));
    let is_memory_model = facts.layout.in_memory.contains(&loss.model) && !is_in_files;
    let is_volatile = facts.layout.storage == Storage::Memory || is_memory_model;
    facts.live != Live::Stopped && (is_volatile || loss.is_unsaved())
}

/// Whether the new release is to blame for `loss`: the task is an upgrade, and the target fails to read
/// stored records. The release is not blamed for a downgrade, a requested restore, records that were
/// already missing, or data that any restart loses.
fn is_caused_by_release(facts: &Facts, loss: &Loss) -> bool {
    let task = &facts.task;
    let is_upgrade =
        task.target != facts.writer && !task.is_downgrade && task.policy.restore_copy.is_none();
    let is_unread = match loss.amount {
        Amount::Records { is_unsaved, .. } => !is_unsaved,
        Amount::NotServed { .. } | Amount::Files(_) | Amount::Values(_) => true,
        Amount::Changes { .. }
        | Amount::ChangesSince(_)
        | Amount::Unsaved
        | Amount::Uncounted
        | Amount::Replaced
        | Amount::Moved => false,
    };
    let was_missing = models_of(&facts.situation.missing()).contains(&loss.model);
    is_upgrade && is_unread && !was_missing && !facts.layout.in_memory.contains(&loss.model)
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;

    use super::*;
    use crate::data::decision::proposal::keep_files;
    use crate::data::evidence::facts::tests::stopped_node;

    #[test]
    fn only_a_rollback_offers_to_lose_secrets_that_the_daemon_may_not_read() {
        use DataError::{Banned, LoginRefused, LoginRequired, NotAdmin};
        for why in [Banned, LoginRefused, LoginRequired, NotAdmin] {
            let mut facts = stopped_node(Digest::of(b"binary"));
            facts.layout.storage = Storage::Directory;
            facts.layout.in_memory.insert("vault".to_owned());
            facts.live = Live::Uncounted {
                why: why.clone(),
                in_use: facts.layout.in_memory.clone(),
            };
            let not_served = Amount::NotServed {
                total: 3,
                why: why.clone(),
            };
            for (amount, is_rollback) in [
                (Amount::Uncounted, false),
                (Amount::Uncounted, true),
                (not_served.clone(), false),
                (not_served, true),
            ] {
                facts.task.is_rollback = is_rollback;
                let proposal = keep_files(vec![Loss::new("vault", amount)]);
                let Err(Stop::Objection(objection)) = require_consent(&facts, proposal) else {
                    panic!("the loss needs consent");
                };
                let text = objection.to_string();
                assert!(text.starts_with(&why.to_string()), "{text}");
                assert_eq!(text.contains("--accept-loss"), is_rollback, "{text}");
                assert_eq!(objection.required_options().is_some(), is_rollback);
            }
        }
    }

    #[test]
    fn only_an_upgrade_that_loses_stored_records_is_a_bad_release() {
        let [writer, newer] = ["writer", "newer"].map(|name| Digest::of(name.as_bytes()));
        for (target, is_downgrade, model, is_unsaved, is_bad) in [
            (newer, false, "documents", false, true),
            (newer, true, "documents", false, false),
            (writer, false, "documents", false, false),
            (newer, false, "documents", true, false),
            (newer, false, "vault", false, false),
        ] {
            let mut facts = stopped_node(target);
            facts.writer = writer;
            facts.task.is_rollback = false;
            facts.task.is_downgrade = is_downgrade;
            facts.layout.in_memory.insert("vault".to_owned());
            let amount = Amount::Records {
                missing: 1,
                total: 2,
                items: Vec::new(),
                is_unsaved,
            };
            let proposal = keep_files(vec![Loss::new(model, amount)]);
            let Err(Stop::Objection(objection)) = require_consent(&facts, proposal) else {
                panic!("the loss needs consent");
            };
            let text = objection.to_string();
            assert_eq!(text.contains("Do not roll it"), is_bad, "{text}");
            assert!(text.ends_with(&format!("--accept-loss {model}")), "{text}");
        }
    }
}
