//! Lists the records of a model as its `Listing` describes.

use std::collections::BTreeMap;

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fingerprint::Fingerprint;
use aegis_updates_model::data::reading::Items;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::models::{KEYS, Model, ROLES, USERS};
use super::{bad_response, encode_path_segment};
use crate::adapter::aegis::TRIAL_USER;
use crate::adapter::inventory::{Listing, item_url};
use crate::adapter::{Aegis, json_stream};

pub(super) const PAGE_RECORDS: u64 = 10_000;

/// The summary of one item's records.
#[derive(Default)]
pub(crate) struct Listed {
    pub count: u64,
    /// The records that the model's `selector` has rejected.
    pub omitted: u64,
    pub fingerprint: Fingerprint,
}

/// The state of each array of a listing, after its name.
type Arrays<S> = Vec<(String, S)>;

#[derive(Default)]
struct Hashing {
    fields: Vec<String>,
    listed: Listed,
    last_record: Value,
}

impl Listed {
    /// A record of an unknown shape is added whole, or all such records would look the same.
    pub(crate) fn add(&mut self, record: &Value, fields: &[impl AsRef<str>]) {
        let values: Option<Vec<&Value>> = fields.iter().map(|it| record.get(it.as_ref())).collect();
        let values = values.filter(|it| !it.is_empty());
        self.fingerprint.add(values.unwrap_or_else(|| vec![record]));
        self.count += 1;
    }
}

/// Returns the function that normalizes a record, and tells whether it is counted and compared.
fn selector(model: &str) -> Option<fn(&mut Value) -> bool> {
    match model {
        // A key with a TTL can expire between any two counts.
        _ if model == KEYS.name => Some(|key| key["ttl"].is_null()),
        _ if model == USERS.name => Some(|user| user["username"] != TRIAL_USER),
        _ if model == ROLES.name => Some(|role| {
            if let Some(Value::Array(permissions)) = role.get_mut("permissions") {
                permissions.sort_by_key(Value::to_string);
            }
            // Each start generates the built-in roles, and a version may redefine them.
            role["is_builtin"] != true
        }),
        _ => None,
    }
}

impl Aegis {
    /// Counts the records of the item `name`, or of a whole model by its name.
    pub(crate) async fn count_listed(&self, model: Model, name: &str) -> Result<Items, DataError> {
        match selector(model.name) {
            Some(select) => {
                let add =
                    move |count: &mut u64, mut it: Value| *count += u64::from(select(&mut it));
                self.fold_listed(model, name, add).await
            }
            None => {
                let add = |count: &mut u64, _: IgnoredAny| *count += 1;
                self.fold_listed(model, name, add).await
            }
        }
    }

    /// Passes each record of a listing without pages to `add`, with the state of its item.
    pub(super) async fn fold_listed<T: DeserializeOwned, S: Default + Send + 'static>(
        &self,
        model: Model,
        name: &str,
        add: impl Fn(&mut S, T) + Send + 'static,
    ) -> Result<BTreeMap<String, S>, DataError> {
        let listing = model.counter().listing.as_ref();
        let listing = listing.ok_or(DataError::NotCountable)?;
        let arrays = Vec::from_iter(listing.records.keys().map(|it| (it.clone(), S::default())));
        let page = self.fold_page(request(listing, name, None), arrays, add);
        Ok(by_item(name, page.await?).collect())
    }

    /// Like `count_listed`, and also fingerprints the records.
    pub(crate) async fn hash_listed(
        &self,
        model: &str,
        listing: &Listing,
        name: &str,
    ) -> Result<BTreeMap<String, Listed>, DataError> {
        let select = selector(model);
        let add = move |all: &mut Hashing, mut record: Value| {
            match select.is_none_or(|select| select(&mut record)) {
                true => all.listed.add(&record, &all.fields),
                false => all.listed.omitted += 1,
            }
            all.last_record = record;
        };
        let mut arrays = Arrays::new();
        for (array, fields) in listing.records.clone() {
            arrays.push((
                array,
                Hashing {
                    fields,
                    ..Hashing::default()
                },
            ));
        }
        let mut start = None;
        for pages in 1.. {
            let request = request(listing, name, start.clone());
            arrays = self.fold_page(request, arrays, add).await?;
            let next = match (&listing.page_by, &arrays[..]) {
                (Some(key), [(_, all)]) if all.listed.count == pages * PAGE_RECORDS => {
                    successor(&all.last_record[key])
                }
                _ => break,
            };
            if next.is_none() || next == start {
                return Err(bad_response(format!("the pages of {model} do not advance")));
            }
            start = next;
        }
        let items = by_item(name, arrays).map(|(item, it)| (item, it.listed));
        Ok(items.collect())
    }

    async fn fold_page<T: DeserializeOwned, S: Send + 'static>(
        &self,
        (url, body): (String, Option<Value>),
        arrays: Arrays<S>,
        add: impl Fn(&mut S, T) + Send + 'static,
    ) -> Result<Arrays<S>, DataError> {
        let response = self.send_streaming(&url, body.as_ref()).await;
        let response = response.map_err(|error| self.unknown_for_route(error))?;
        json_stream::fold_all(response, arrays, add).await
    }
}

/// Returns the URL and the body that request a page, or the whole listing if it has no pages.
fn request(listing: &Listing, name: &str, start: Option<Value>) -> (String, Option<Value>) {
    let mut url = item_url(&listing.url, name);
    let mut body = listing.body.clone().map(Value::Object);
    let limit = listing.page_by.as_ref().map(|_| json!(PAGE_RECORDS));
    for (parameter, value) in [("start", start), ("limit", limit)] {
        match (value, &mut body) {
            (None, _) => {}
            (Some(value), Some(body)) => body[parameter] = value,
            (Some(value), None) => {
                let separator = if url.contains('?') { '&' } else { '?' };
                let text = value
                    .as_str()
                    .map_or(value.to_string(), encode_path_segment);
                url = format!("{url}{separator}{parameter}={text}");
            }
        }
    }
    (url, body)
}

/// Returns the lowest key above `key`, because `start` is inclusive.
fn successor(key: &Value) -> Option<Value> {
    match key {
        Value::String(text) => Some(json!(format!("{text}\0"))),
        number => Some(number.as_u64()?.checked_add(1)?.into()),
    }
}

/// Each array is an item. The only array of a listing is named `name`.
fn by_item<S>(name: &str, mut arrays: Arrays<S>) -> impl Iterator<Item = (String, S)> {
    if let [(array, _)] = &mut arrays[..] {
        name.clone_into(array);
    }
    arrays.into_iter()
}
