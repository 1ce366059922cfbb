//! Describes a model: how to count and list its records, and where its files are. Aegis's built-in
//! models, `database.inventory` and `database.http.inventory` all have this form.

use std::collections::BTreeMap;
use std::fmt;

use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Items;
use aegis_updates_model::plans::data_policy::is_model_name;
use anyhow::{anyhow, bail};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::aegis::count::{bad_response, encode_path_segment};
use super::http::is_pointer;

/// Stands for the name of a table, collection or similar item in a URL.
const NAME: &str = "{name}";
const CONCURRENT_REQUESTS: usize = 8;

/// How to count one data model.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Counter {
    /// Requested with GET. For Aegis, every URL is a path on the database's address.
    pub url: String,
    /// JSON pointer to a number, to an object of numbers, or to an array whose length is the count.
    /// With `item_pointer`, the array holds the model's items: names, or objects with a `name`.
    pub pointer: String,
    /// Requested with GET for each item, whose name replaces `{name}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item_url: Option<String>,
    /// JSON pointer to an item's count, in the response to `item_url` or else in the item itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item_pointer: Option<String>,
    /// Lets a rehearsal of Aegis compare values too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listing: Option<Listing>,
    /// Paths in the data directory that a rollback may restore for this model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
}

/// How to list the records of a data model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Listing {
    /// If it contains `{name}`, it is requested once for each item.
    pub url: String,
    /// Makes the request a POST of this JSON object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<serde_json::Map<String, Value>>,
    /// The field of the response that holds the records (empty for the response itself), with the
    /// fields of a record that are compared (none for all). Versions add others to their responses.
    pub records: BTreeMap<String, Vec<String>>,
    /// The unique field by which the records are sorted, if the route takes `start` and `limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page_by: Option<String>,
}

impl Listing {
    pub(crate) fn is_per_item(&self) -> bool {
        self.url.contains(NAME)
    }
}

pub(crate) fn item_url(template: &str, name: &str) -> String {
    template.replace(NAME, &encode_path_segment(name))
}

impl Counter {
    /// Checks what does not depend on the adapter.
    pub(super) fn validate(&self, model: &str) -> anyhow::Result<()> {
        let is_outside = |path: &&String| path.split('/').any(|it| matches!(it, "" | "." | ".."));
        if let Some(path) = self.files.iter().find(is_outside) {
            bail!(
                "`files` must be relative paths inside the data directory, without a final slash (found {path:?})"
            );
        }
        let rules = [
            (
                is_model_name(model),
                "the name must be 1 to 40 lowercase letters, digits, dashes and underscores",
            ),
            (
                self.item_pointer.as_deref().is_none_or(is_pointer),
                "`item_pointer` must be empty or start with a slash",
            ),
            (
                self.item_url.iter().all(|url| url.contains(NAME)),
                "`item_url` must contain {name}",
            ),
            (
                self.item_url.is_none() || self.item_pointer.is_some(),
                "`item_url` needs `item_pointer` to be set too",
            ),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, why)| Err(anyhow!(why)))
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &String> {
        let listing = self.listing.iter().map(|it| &it.url);
        [&self.url].into_iter().chain(&self.item_url).chain(listing)
    }

    /// Counts the model's records. `get` requests a URL, and returns `NotCountable` for a 404.
    pub async fn count<F: Future<Output = Result<Value, DataError>>>(
        &self,
        model: &str,
        get: impl Fn(String) -> F,
    ) -> Result<Items, DataError> {
        let response = get(self.url.clone()).await?;
        let Some(pointer) = &self.item_pointer else {
            let counts = response.pointer(&self.pointer);
            let counts = counts.and_then(|it| plain_counts(model, it));
            return counts.ok_or_else(|| no_count(&self.pointer));
        };
        let count_in = |item: &Value| {
            let count = item.pointer(pointer).and_then(Value::as_u64);
            count.ok_or_else(|| no_count(pointer))
        };
        let items = self.items(&response)?;
        let Some(template) = &self.item_url else {
            let counts = items
                .into_iter()
                .map(|(name, it)| Ok((name, count_in(it)?)));
            return counts.collect();
        };
        // No URL addresses these names, so clients cannot add records to them either.
        let (unreachable, names): (Vec<_>, Vec<_>) = items
            .into_keys()
            .partition(|name| matches!(name.as_str(), "" | "." | ".."));
        let mut counts: Items = unreachable.into_iter().map(|name| (name, 0)).collect();
        let mut missing = Vec::new();
        for batch in names.chunks(CONCURRENT_REQUESTS) {
            let requests = Vec::from_iter(batch.iter().map(|it| get(item_url(template, it))));
            for (name, response) in batch.iter().zip(join_all(requests).await) {
                match response {
                    Err(DataError::NotCountable) => missing.push(name),
                    response => counts.extend([(name.clone(), count_in(&response?)?)]),
                }
            }
        }
        // A client may have dropped these items. If not, the route is wrong, which must not count as 0.
        if !missing.is_empty() {
            let response = get(self.url.clone()).await?;
            let items = self.items(&response)?;
            if let Some(name) = missing.into_iter().find(|it| items.contains_key(*it)) {
                return Err(bad_response(format!(
                    "the database lists {name:?}, but the route for its count returns 404"
                )));
            }
        }
        Ok(counts)
    }

    fn items<'a>(&self, response: &'a Value) -> Result<BTreeMap<String, &'a Value>, DataError> {
        let named = |it: &'a Value| Some((it.get("name").unwrap_or(it).as_str()?.to_owned(), it));
        let items = response.pointer(&self.pointer).and_then(Value::as_array);
        let items = items.and_then(|items| items.iter().map(named).collect());
        items
            .ok_or_else(|| bad_response(format!("the response has no names at {:?}", self.pointer)))
    }
}

fn plain_counts(model: &str, value: &Value) -> Option<Items> {
    let single = |count| Some([(model.to_owned(), count)].into());
    match value {
        Value::Array(records) => single(records.len() as u64),
        Value::Object(counts) => counts
            .iter()
            .map(|(name, count)| Some((name.clone(), count.as_u64()?)))
            .collect(),
        count => single(count.as_u64()?),
    }
}

pub(crate) fn no_count(pointer: &str) -> DataError {
    bad_response(format!("the response has no count at {pointer}"))
}

/// Shows only the URL, without its secrets.
impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_url(&self.url))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt;
    use serde_json::json;

    use super::*;

    /// Counts against a script of URLs and responses, in which null stands for a 404.
    fn count(settings: &str, script: &[(&str, Value)]) -> Result<Value, DataError> {
        let counter: Counter = toml::from_str(&format!("url = '/q'\n{settings}")).unwrap();
        let script = RefCell::new(script.iter());
        let counted = counter.count("queues", |url| {
            let (expected, response) = script.borrow_mut().next().unwrap();
            assert_eq!(url, *expected);
            let response = Some(response.clone()).filter(|it| !it.is_null());
            std::future::ready(response.ok_or(DataError::NotCountable))
        });
        counted.now_or_never().unwrap().map(|items| json!(items))
    }

    #[test]
    fn pointer_may_name_a_number_an_object_or_an_array() {
        let counted = |value| count("pointer = '/n'", &[("/q", json!({ "n": value }))]);
        assert_eq!(counted(json!(3)), Ok(json!({ "queues": 3 })));
        assert_eq!(counted(json!([7, 7])), Ok(json!({ "queues": 2 })));
        assert_eq!(counted(json!({ "a": 1 })), Ok(json!({ "a": 1 })));
        assert_eq!(counted(json!("3")), Err(no_count("/n")));
    }

    #[test]
    fn item_without_a_route_is_skipped_only_if_it_was_dropped() {
        let counted = |listed_again| {
            let script = [
                ("/q", json!(["a/b", "c", ".."])),
                ("/q/a%2Fb", json!({ "n": 4 })),
                ("/q/c", Value::Null),
                ("/q", listed_again),
            ];
            count(
                "pointer = ''\nitem_url = '/q/{name}'\nitem_pointer = '/n'",
                &script,
            )
        };
        assert_eq!(counted(json!(["a/b"])), Ok(json!({ "..": 0, "a/b": 4 })));
        let refused = counted(json!(["a/b", "c"]));
        assert!(matches!(refused, Err(DataError::BadResponse { .. })));
    }
}
