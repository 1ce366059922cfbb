//! Lists the records of a model as its entry in `models` describes.

use std::collections::BTreeMap;

use aegis_updates_core::data::fingerprint::Fingerprint;
use aegis_updates_core::data::reading::Items;
use aegis_updates_core::data::unknown::Unknown;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::encode_path_segment;
use super::models::{Listing, Model};
use crate::adapter::{Aegis, json_stream};

/// The summary of one item's records.
#[derive(Default)]
pub(crate) struct Listed {
    pub count: u64,
    /// The records that `Listing::select` has rejected.
    pub omitted: u64,
    pub fingerprint: Fingerprint,
}

impl Listed {
    /// A record of an unknown shape is added whole, or all such records would look the same.
    pub fn add(&mut self, record: &Value, fields: &[&str]) {
        let values: Option<Vec<&Value>> = fields.iter().map(|field| record.get(field)).collect();
        self.fingerprint.add(values.unwrap_or_else(|| vec![record]));
        self.count += 1;
    }
}

impl Listing {
    pub fn is_per_item(&self) -> bool {
        self.url.contains("{name}")
    }
}

pub(crate) fn item_url(template: &str, name: &str) -> String {
    template.replace("{name}", &encode_path_segment(name))
}

impl Aegis {
    /// Counts the records of the item `name`, or of a whole model by its name.
    pub(crate) async fn count_listed(&self, model: &Model, name: &str) -> Result<Items, Unknown> {
        let listing = model.listing.as_ref().ok_or(Unknown::NotCountable)?;
        let listed = match listing.select {
            Some(select) => {
                self.list(listing, name, move |all, mut it: Value, _| {
                    all.count += u64::from(select(&mut it))
                })
                .await
            }
            None => {
                self.list(listing, name, |all, _: IgnoredAny, _| all.count += 1)
                    .await
            }
        };
        Ok(listed?
            .into_iter()
            .map(|(item, it)| (item, it.count))
            .collect())
    }

    /// Like `count_listed`, and also fingerprints the records.
    pub(crate) async fn hash_listed(
        &self,
        listing: &Listing,
        name: &str,
    ) -> Result<BTreeMap<String, Listed>, Unknown> {
        let select = listing.select;
        let add = move |all: &mut Listed, mut record: Value, fields: &[&str]| match select
            .is_none_or(|select| select(&mut record))
        {
            true => all.add(&record, fields),
            false => all.omitted += 1,
        };
        self.list(listing, name, add).await
    }

    /// Returns one item for each array. The only array of a listing is named `name`.
    async fn list<T: DeserializeOwned>(
        &self,
        listing: &Listing,
        name: &str,
        add: impl Fn(&mut Listed, T, &[&str]) + Send + 'static,
    ) -> Result<BTreeMap<String, Listed>, Unknown> {
        let response = self
            .send_streaming(&item_url(listing.url, name), None)
            .await;
        let response = response.map_err(|error| self.unknown_for_route(error))?;
        let mut arrays = Vec::new();
        for &(array, fields) in listing.arrays {
            arrays.push((array, (Listed::default(), fields)));
        }
        let arrays = json_stream::fold_all(response, arrays, move |(all, fields), it| {
            add(all, it, fields)
        })
        .await?;
        let items = arrays.into_iter().map(|(array, (listed, _))| {
            let item = if listing.arrays.len() == 1 {
                name
            } else {
                array
            };
            (item.to_owned(), listed)
        });
        Ok(items.collect())
    }
}
