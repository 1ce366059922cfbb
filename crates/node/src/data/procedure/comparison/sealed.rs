//! Lets a restarted node serve although its vault is *sealed*: it neither returns nor accepts a secret
//! until an operator enters its passphrase.
//!
//! The comparison lists such a vault as a loss, which would keep clients out. But an operator can unseal
//! it only once clients are let in. The host exported the secrets before the stop, so it can still import them
//! later. It keeps that export until the vault has been seen to hold every secret.

use aegis_updates_model::data::{Amount, DataError, Files, Finding, Loss, Trial};

use super::Check;
use crate::data::decision::Verdict;
use crate::data::procedure::host::DataHost;

impl<H: DataHost> Check<'_, H> {
    /// Replaces the loss of a sealed vault in `verdict`, the comparison's result, with a note.
    pub(crate) async fn excuse_sealed(&mut self, verdict: &mut Verdict) -> Result<(), DataError> {
        let Some(loss) = verdict.missing.iter().find(|it| is_sealed(it)) else {
            return Ok(());
        };
        let model = loss.model.clone();
        // If the old binary would start with the vault sealed too, the new release is not the cause.
        let may_rollback_unseal =
            self.restart.can_roll_back(self.binary) && !self.is_sealed_at_origin(&model).await?;
        if may_rollback_unseal {
            return Ok(());
        }
        let Verdict { missing, findings } = verdict;
        missing.retain(|loss| loss.model != model);
        findings.retain(|it| !matches!(it, Finding::Lost(lost) if lost.model == model));
        findings.push(Finding::NotImported(DataError::sealed()));
        Ok(())
    }

    /// Whether a trial shows that the origin's binary also starts with `model` sealed on the origin's copy.
    /// Returns `false` if there is no such copy, or if this host cannot run trials.
    async fn is_sealed_at_origin(&mut self, model: &str) -> Result<bool, DataError> {
        let origin = self.restart.origin();
        let Some((copy, _)) = origin.copy.clone() else {
            return Ok(false);
        };
        let trial = Trial::new(&Files::Copy(copy), &[origin.binary]);
        let outcome = self.control_trial(&trial).await?;
        Ok(outcome.reading().is_ok_and(|it| it.sealed.contains(model)))
    }
}

fn is_sealed(loss: &Loss) -> bool {
    matches!(&loss.amount, Amount::NotServed { why, .. } if *why == DataError::sealed())
}
