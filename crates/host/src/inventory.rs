//! Counts of a database's records (an inventory), and their comparison. Comparing the inventories
//! from before and after a restart reveals lost data.
//!
//! Counts are grouped by model, a kind of data such as `sql` or `documents`. An inventory contains
//! no stored values, so it is safe to log and to replicate. This file does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use aegis_updates_core::base::text::format_names;
use serde::{Deserialize, Serialize};

/// Counts by data model, such as `sql` or `documents`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory(pub BTreeMap<String, Count>);

/// The record counts of one model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Count {
    /// Records per table, collection or similar.
    Exact(Items),
    /// Records that expire or reach the disk late. Only a drop by more than half counts as a loss.
    Approximate(Items),
    /// Why the model could not be counted.
    Unknown(String),
}

/// Record counts by the name of a table, collection or similar.
pub type Items = BTreeMap<String, u64>;

/// Records of one model that an earlier inventory has and a later one lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub model: String,
    /// The number of records in the earlier inventory.
    pub total: u64,
    pub missing: u64,
    /// The tables or collections that shrank.
    pub items: Vec<String>,
    /// Whether any of `items` has no records left.
    pub emptied: bool,
    /// Why the model could no longer be counted.
    pub error: Option<String>,
}

impl Count {
    pub const fn items(&self) -> Option<&Items> {
        match self {
            Self::Exact(items) | Self::Approximate(items) => Some(items),
            Self::Unknown(_) => None,
        }
    }
}

impl Inventory {
    pub fn items(&self, model: &str) -> Option<&Items> {
        self.0.get(model)?.items()
    }

    /// Whether at least one model was counted.
    pub fn is_usable(&self) -> bool {
        self.0.values().any(|count| count.items().is_some())
    }

    pub fn is_approximate(&self, model: &str) -> bool {
        matches!(self.0.get(model), Some(Count::Approximate(_)))
    }

    /// Returns the models that could not be counted, each with the reason.
    pub fn unknown(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().filter_map(|(model, count)| match count {
            Count::Unknown(why) => Some((model, why)),
            Count::Exact(_) | Count::Approximate(_) => None,
        })
    }

    /// Returns the lower of both counts for each item.
    pub fn minimum(&self, other: &Self) -> Self {
        let mut lower = self.clone();
        for (model, count) in &mut lower.0 {
            if let (Count::Exact(items) | Count::Approximate(items), Some(other_items)) =
                (count, other.items(model))
            {
                for (name, count) in items {
                    *count = (*count).min(other_items.get(name).copied().unwrap_or(0));
                }
            }
        }
        lower
    }

    /// Returns the models whose counts differ.
    pub fn differences(&self, other: &Self) -> BTreeSet<String> {
        let models = self.0.keys();
        let differing = models.filter(|model| self.items(model) != other.items(model));
        differing.cloned().collect()
    }

    /// Returns what `later` lacks. Growth in one table does not hide a loss in another.
    pub fn losses(&self, later: &Self) -> Vec<Loss> {
        let loss_of_model = |model: &String| self.loss(model, later.0.get(model));
        self.0.keys().filter_map(loss_of_model).collect()
    }

    fn loss(&self, model: &str, later: Option<&Count>) -> Option<Loss> {
        let before = self.items(model)?;
        let mut loss = Loss {
            model: model.to_owned(),
            total: before.values().sum(),
            missing: 0,
            items: Vec::new(),
            emptied: false,
            error: match later {
                Some(Count::Unknown(why)) => Some(why.clone()),
                _ => None,
            },
        };
        let after = later.and_then(Count::items);
        for (name, &count) in before {
            let remaining = after.and_then(|after| after.get(name)).map_or(0, |n| *n);
            let tolerated = if self.is_approximate(model) {
                count / 2
            } else {
                0
            };
            if count.saturating_sub(remaining) > tolerated {
                loss.missing += count - remaining;
                loss.emptied |= remaining == 0;
                loss.items.push(name.clone());
            }
        }
        (loss.missing > 0 || loss.error.is_some()).then_some(loss)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            model,
            total,
            missing,
            ..
        } = self;
        match &self.error {
            Some(error) => write!(f, "{model}: {total} unreadable ({error})"),
            None if self.items == [model.clone()] => write!(f, "{model}: {missing} of {total}"),
            None => write!(
                f,
                "{model}: {missing} of {total} ({})",
                format_names(&self.items)
            ),
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Parses `model/item=count …`. Without `/item`, the item is named after the model. Counts of
    /// `timeseries` are approximate.
    pub fn inventory(text: &str) -> Inventory {
        let mut models: BTreeMap<String, Items> = BTreeMap::new();
        for word in text.split_whitespace() {
            let (name, count) = word.split_once('=').unwrap();
            let (model, item) = name.split_once('/').unwrap_or((name, name));
            let items = models.entry(model.to_owned()).or_default();
            items.insert(item.to_owned(), count.parse().unwrap());
        }
        let count = |(model, items): (String, Items)| match model.as_str() {
            "timeseries" => (model, Count::Approximate(items)),
            _ => (model, Count::Exact(items)),
        };
        Inventory(models.into_iter().map(count).collect())
    }

    fn lost(before: &str, after: &Inventory) -> Vec<String> {
        let losses = inventory(before).losses(after);
        losses.iter().map(Loss::to_string).collect()
    }

    #[test]
    fn growth_in_one_table_does_not_hide_a_loss_in_another() {
        let after = inventory("sql/a=3 sql/b=50 keys=9");
        assert_eq!(lost("sql/a=5 sql/b=5 keys=2", &after), ["sql: 2 of 10 (a)"]);
    }

    #[test]
    fn failing_route_is_a_loss_even_for_an_empty_model() {
        let unknown = Count::Unknown("status 503".to_owned());
        let after = Inventory([("keys".to_owned(), unknown)].into());
        assert_eq!(lost("keys=0", &after), ["keys: 0 unreadable (status 503)"]);
        assert!(after.losses(&inventory("keys=0")).is_empty());
    }

    #[test]
    fn expiry_is_not_a_loss() {
        assert!(lost("timeseries=100", &inventory("timeseries=97")).is_empty());
        assert_eq!(lost("timeseries=1", &inventory("timeseries=0")).len(), 1);
    }
}
