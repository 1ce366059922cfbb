//! The `database.http.inventory` settings, which tell the `http` adapter how to count the records
//! of each model (a kind of data, such as tables or keys). The counts are compared across a restart
//! to detect data loss.

use std::fmt;

use aegis_updates_core::base::address::redact_url;
use aegis_updates_core::data::reading::Count;
use aegis_updates_core::plans::data_policy::is_model_name;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Endpoint, Error};

/// How to count one data model.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Counter {
    /// Requested with GET.
    pub url: String,
    /// JSON pointer to a number, to an object of numbers, or to an array whose length is the count.
    pub pointer: String,
    /// Paths in the data directory that a rollback may restore for this model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
}

impl Counter {
    /// Validates the model's name, the file paths and the URL.
    pub(super) fn validate(&self, model: &str) -> Result<(), Error> {
        let is_inside =
            |path: &String| !path.split('/').any(|part| matches!(part, "" | "." | ".."));
        let why = if !is_model_name(model) {
            "needs model names of lowercase letters, digits, dashes and underscores"
        } else if !self.files.iter().all(is_inside) {
            "needs `files` that are relative paths inside the data directory"
        } else {
            return Endpoint::get(self.url.clone()).validate();
        };
        Err(Error::BadSetting {
            setting: "inventory",
            why: why.to_owned(),
        })
    }

    /// Extracts the count from a response. Returns `None` if `pointer` does not lead to a count.
    pub(super) fn extract_count(&self, model: &str, response: &Value) -> Option<Count> {
        let single = |count| [(model.to_owned(), count)].into();
        Some(Count::Exact(match response.pointer(&self.pointer)? {
            Value::Array(records) => single(records.len() as u64),
            Value::Object(counts) => {
                let entries = counts
                    .iter()
                    .map(|(name, count)| Some((name.clone(), count.as_u64()?)));
                entries.collect::<Option<_>>()?
            }
            count => single(count.as_u64()?),
        }))
    }
}

/// Shows only the URL, without its secrets.
impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_url(&self.url))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn counter(pointer: &str, file: &str) -> Counter {
        Counter {
            url: "http://127.0.0.1:1/stats".to_owned(),
            pointer: pointer.to_owned(),
            files: vec![file.to_owned()],
        }
    }

    #[test]
    fn pointer_may_name_a_number_an_object_or_an_array() {
        let response =
            json!({ "number": 3, "object": { "a": 1, "b": 2 }, "array": [7, 7, 7], "text": "3" });
        let total = |pointer| {
            Some(
                counter(pointer, "f")
                    .extract_count("keys", &response)?
                    .items()?
                    .values()
                    .sum::<u64>(),
            )
        };
        assert_eq!(["/number", "/object", "/array"].map(total), [Some(3); 3]);
        assert_eq!(["/text", "/missing"].map(total), [None; 2]);
    }

    #[test]
    fn files_must_be_inside_the_data_directory() {
        assert!(counter("/n", "keys/a.db").validate("keys").is_ok());
        for outside in ["/etc", "../x", "a/../..", "", "."] {
            assert!(
                counter("/n", outside).validate("keys").is_err(),
                "{outside}"
            );
        }
    }
}
