//! Checks whether an operator has accepted a loss of data. If not, it formats the `--accept-loss`
//! option that would accept the loss.
//!
//! A plan refuses to lose data unless `--accept-loss` names each affected *model*: a kind of data
//! such as `sql` or `vault`. The name `other-files` stands for the files that belong to no known
//! model.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::join;
use crate::plans::data_policy::DataPolicy;

/// The `--accept-loss` option that an operator has to add to allow a loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consent {
    /// The models to accept, including those that were accepted already.
    pub models: BTreeSet<String>,
    /// Whether the refused plan is an automatic rollback. No operator has typed a command for such a plan,
    /// so the message also names the command that takes the option: `aegis-updates rollback`.
    pub is_automatic: bool,
}

impl Consent {
    /// Checks that `policy`, which holds the plan's `--accept-loss` values, accepts a loss in all of the
    /// models `at_stake`. Otherwise returns the option that would accept the loss.
    ///
    /// `in_other_files` are the models that `--accept-loss other-files` also covers. A host that does not
    /// know a model reports that model's files as `other-files`, so an operator may have accepted the loss
    /// under that name.
    pub fn check(
        policy: &DataPolicy,
        at_stake: &BTreeSet<String>,
        in_other_files: &BTreeSet<String>,
    ) -> Result<(), Self> {
        let missing = at_stake - &policy.accepted(in_other_files);
        if missing.is_empty() {
            return Ok(());
        }
        Err(Self {
            models: &missing | &policy.accept_loss,
            is_automatic: policy.recovery,
        })
    }

    /// Like `check`, for one model that `other-files` does not cover.
    pub fn check_model(policy: &DataPolicy, model: &str) -> Result<(), Self> {
        Self::check(
            policy,
            &BTreeSet::from([model.to_owned()]),
            &BTreeSet::new(),
        )
    }
}

impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("To proceed anyway, ")?;
        if self.is_automatic {
            f.write_str("run `aegis-updates rollback` and ")?;
        }
        write!(f, "add --accept-loss {}", join(&self.models, ","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consent_adds_only_the_uncovered_models_to_the_accepted_ones() {
        let set = |models: &[&str]| BTreeSet::from_iter(models.iter().map(|it| (*it).to_owned()));
        let policy = DataPolicy::new(&["other-files".to_owned()], false).unwrap();
        let check = |models: &[&str]| Consent::check(&policy, &set(models), &set(&["graph"]));
        assert_eq!(check(&["graph"]), Ok(()));
        let consent = check(&["graph", "vault"]).unwrap_err();
        assert_eq!(consent.models, set(&["other-files", "vault"]));
        assert!(!consent.is_automatic);
        let consent = Consent::check_model(&DataPolicy::recovery(), "vault").unwrap_err();
        assert!(consent.is_automatic);
    }
}
