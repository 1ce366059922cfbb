//! Converts the models that the target cannot read. A proven conversion keeps every record.

use std::collections::BTreeMap;

use super::Restore;
use crate::data::conversion::{Outcome, convert};
use crate::data::facts::{Facts, Stop};
use crate::data::reading::{Loss, models_of};
use crate::data::unknown::Unknown;

#[derive(Default)]
pub(super) struct Conversions {
    /// The restore that installs each converted model.
    pub proven: BTreeMap<String, Restore>,
    /// The models that another attempt may convert, unless `--accept-loss` names them.
    pub interrupted: Vec<(String, Unknown)>,
}

impl Conversions {
    pub fn of(facts: &Facts, unreadable: &[Loss]) -> Result<Self, Stop> {
        let mut conversions = Self::default();
        for model in models_of(unreadable) {
            match convert(facts, &model)? {
                Outcome::Proven(restore) => {
                    conversions.proven.insert(model, *restore);
                }
                // The name is enough here, because `other-files` covers no convertible model.
                Outcome::Interrupted(why) if !facts.task.policy.accepts(&model) => {
                    conversions.interrupted.push((model, why));
                }
                Outcome::Interrupted(_) | Outcome::Impossible => {}
            }
        }
        Ok(conversions)
    }

    /// Returns the losses that no conversion prevents. The export comes from the live process, so
    /// it has the unsaved records too.
    pub fn remaining(&self, mut losses: Vec<Loss>) -> Vec<Loss> {
        losses.retain(|loss| !self.proven.contains_key(&loss.model));
        losses
    }
}
