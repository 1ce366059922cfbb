//! The models that a host knows for Aegis: the `built_in` ones and those in `database.inventory`.

use std::collections::BTreeMap;
use std::path::Path;

use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use anyhow::bail;

use super::built_in::{ADDED, ORIGINAL};
use crate::adapter::aegis::documents::DOCUMENTS_MODEL;
use crate::adapter::aegis::vault::VAULT_MODEL;
use crate::adapter::http::is_pointer;
use crate::adapter::inventory::Counter;
use crate::adapter::{Aegis, Error, REPLICATED_MODEL};

/// A built-in model that needs code in addition to its entry in the table.
#[derive(Clone, Copy)]
pub struct Model {
    pub name: &'static str,
}

pub(crate) const SQL: Model = Model::named(REPLICATED_MODEL);
pub(crate) const KEYS: Model = Model::named("keys");
pub(crate) const DOCUMENTS: Model = Model::named(DOCUMENTS_MODEL);
pub const GRAPH: Model = Model::named("graph");
pub(crate) const SERIES: Model = Model::named("timeseries");
pub const USERS: Model = Model::named("users");
pub(crate) const ROLES: Model = Model::named("roles");
pub(crate) const CONSENT: Model = Model::named("consent");

pub(crate) const DOCUMENTS_URL: &str = "/api/v1/documents/collections/{name}/documents";

impl Model {
    const fn named(name: &'static str) -> Self {
        Self { name }
    }

    pub(crate) fn counter(self) -> &'static Counter {
        &ORIGINAL[self.name]
    }

    pub(crate) fn url(self) -> &'static str {
        &self.counter().url
    }

    /// Returns the model's main file or directory.
    pub fn file(self) -> &'static str {
        &self.counter().files[0]
    }
}

/// Whether the model is one that later versions or the operator have added.
pub(crate) fn is_added(model: &str) -> bool {
    !ORIGINAL.contains_key(model)
}

pub(crate) fn built_in<'a>() -> impl Iterator<Item = (&'a String, &'a Counter)> {
    ORIGINAL.iter().chain(ADDED.iter())
}

impl Aegis {
    /// Adds an operator's models to the built-in ones.
    pub fn with_inventory(mut self, inventory: BTreeMap<String, Counter>) -> Result<Self, Error> {
        if let Some(why) = Self::inventory_problems(&inventory).into_iter().next() {
            let (setting, why) = ("database.inventory", format!("is invalid: {why}"));
            return Err(Error::BadSetting { setting, why });
        }
        self.inventory = inventory;
        Ok(self)
    }

    /// Returns one message for each invalid model in `database.inventory`.
    pub fn inventory_problems(inventory: &BTreeMap<String, Counter>) -> Vec<String> {
        let problem = |(name, counter): (&String, &Counter)| {
            let others = built_in().chain(inventory.iter().filter(|it| it.0 < name));
            let why = validate(name, counter, others).err()?;
            Some(format!("in model `{name}`, {why:#}"))
        };
        inventory.iter().filter_map(problem).collect()
    }

    pub fn models(&self) -> BTreeMap<&str, &Counter> {
        let all = built_in().chain(&self.inventory);
        all.map(|(name, it)| (name.as_str(), it)).collect()
    }
}

fn validate<'a>(
    name: &str,
    counter: &Counter,
    others: impl Iterator<Item = (&'a String, &'a Counter)>,
) -> anyhow::Result<()> {
    counter.validate(name)?;
    if [VAULT_MODEL, OTHER_FILES, REPLICATED_WRITES].contains(&name) {
        bail!("the name is reserved");
    }
    if !is_pointer(&counter.pointer) {
        bail!("`pointer` must be empty or start with a slash");
    }
    // Anything else could change the host, which would receive the daemon's login.
    if !counter.urls().all(|url| url.starts_with('/')) {
        bail!("each URL must be a path on `database.address`, such as /api/v1/tables");
    }
    if let Some(listing) = &counter.listing {
        if listing.records.len() != 1 {
            bail!("`listing.records` must name exactly one array");
        } else if counter.item_pointer.is_some() && !listing.is_per_item() {
            bail!("`listing.url` must contain {{name}} if `item_pointer` is set");
        }
    }
    if let Some(path) = counter.files.iter().find(|it| it.contains(['*', '?'])) {
        bail!("`files` takes no wildcards (found {path:?})");
    }
    let is_reserved = |path: &&String| {
        let top = path.split('/').next().unwrap_or_default();
        [VAULT_MODEL, "backups", "lost+found"].contains(&top) || top.starts_with(".aegis-updates")
    };
    if let Some(path) = counter.files.iter().find(is_reserved) {
        bail!("{path} cannot be restored as a model's file");
    }
    for (other, Counter { files, .. }) in others {
        let overlaps = |path: &&String| {
            let mut files = files.iter();
            files.any(|it| Path::new(it).starts_with(path) || Path::new(path).starts_with(it))
        };
        if other == name {
            bail!("a built-in model has this name. Remove the table or rename it");
        } else if let Some(path) = counter.files.iter().find(overlaps) {
            bail!("{path} overlaps the files of `{other}`");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_models_follow_the_rules_for_configured_ones() {
        for (name, counter) in ADDED.iter() {
            let others = built_in().filter(|it| it.0 != name);
            validate(name, counter, others).expect(name);
        }
    }

    #[test]
    fn invalid_model_is_named_with_the_reason() {
        for (name, setting, reason) in [
            ("Queues", "", "lowercase"),
            ("objects", "", "a built-in model"),
            ("other-files", "", "reserved"),
            ("q", "files = ['/q']", "inside the data directory"),
            ("q", "files = ['q/../..']", "inside the data directory"),
            ("q", "files = ['.']", "inside the data directory"),
            ("q", "files = ['*.ncb']", "no wildcards"),
            ("q", "files = ['backups/q']", "cannot be restored"),
            ("q", "files = ['documents/q']", "files of `documents`"),
            ("q", "files = ['a']", "files of `a`"),
            ("q", "item_pointer = 'n'", "start with a slash"),
            ("q", "item_url = '/q'", "must contain {name}"),
            ("q", "item_url = '/q/{name}'", "needs `item_pointer`"),
            (
                "q",
                "listing = { url = 'q', records = {} }",
                "must be a path",
            ),
            ("q", "listing = { url = '/q', records = {} }", "one array"),
        ] {
            let common = "url = '/q'\npointer = ''";
            let text = format!("[a]\n{common}\nfiles = ['a/b']\n[{name}]\n{common}\n{setting}");
            let problems = Aegis::inventory_problems(&toml::from_str(&text).unwrap());
            let named = format!("model `{name}`");
            assert!(
                matches!(&problems[..], [it] if it.contains(&named) && it.contains(reason)),
                "{setting}: {problems:?}"
            );
        }
    }
}
