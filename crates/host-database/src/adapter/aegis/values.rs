//! Fingerprints the records of an Aegis server in a trial. A listing counts only if it has as many
//! records as the count (R13).

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fingerprint::{Content, Fingerprint};
use aegis_updates_model::data::reading::Items;
use serde_json::Value;

use super::count::listing::Listed;
use super::count::models::{CONSENT, KEYS, SERIES, SQL, USERS, is_added};
use super::survey::Survey;
use super::survey::settled::{self, Extent};
use super::{Aegis, TRIAL_USER};
use crate::adapter::inventory::Listing;
use crate::copies::DataDir;

/// Stands for the part of a model that is left out. Equal fingerprints then do not prove that the
/// model is unchanged.
const NOT_COMPARED: &str = "(not compared)";

impl Aegis {
    /// Fingerprints a model, given its counts. `began_unix_ms` is the same for all binaries of a trial.
    ///
    /// An item that the server does not list completely has no entry. That gap is a finding for the
    /// current binary (`Reading::unlisted`), and a loss if only the target has it. An entry of `None`
    /// would hide both.
    pub async fn content(
        &self,
        model: &str,
        items: &Items,
        (data, survey): (&DataDir, &Survey),
        began_unix_ms: u64,
    ) -> Result<Content, DataError> {
        if model == SQL.name {
            return self.table_content(items, data, survey).await;
        }
        let counter = self.models().remove(model);
        let listing = counter.and_then(|it| it.listing.as_ref());
        let names = match listing {
            Some(listing) if !listing.is_per_item() => vec![model],
            _ => items.keys().map(String::as_str).collect(),
        };
        let mut content = Content::new();
        for name in names {
            let single = |fingerprint| Content::from([(name.to_owned(), fingerprint)]);
            let part = match listing {
                Some(listing) => self.listed(model, listing, name, items).await,
                None if model == SERIES.name => self
                    .hash_points(name, began_unix_ms)
                    .await
                    .map(Some)
                    .map(single),
                None => Ok(single(None)),
            };
            match part {
                Err(why) if why.is_interruption() => return Err(why),
                // A refused listing leaves no entry. That is a finding for the current binary
                // (`Reading::unlisted`), and a loss if only the target has the gap.
                part => content.extend(part.unwrap_or_default()),
            }
        }
        if model == USERS.name {
            content.insert("passwords".to_owned(), passwords(data));
        } else if model == CONSENT.name {
            content.insert(model.to_owned(), consent(data));
        }
        // A trial does not see the changes to an added model since its last save.
        if [SERIES.name, CONSENT.name].contains(&model) || is_added(model) && !items.is_empty() {
            content.insert(NOT_COMPARED.to_owned(), None);
        }
        Ok(content)
    }

    async fn listed(
        &self,
        model: &str,
        listing: &Listing,
        name: &str,
        items: &Items,
    ) -> Result<Content, DataError> {
        let mut content = Content::new();
        for (item, listed) in self.hash_listed(model, listing, name).await? {
            let mut is_complete = items.get(&item) == Some(&listed.count);
            if model == KEYS.name {
                // The count may itself come from a listing. Expiry can only lower the later total.
                is_complete &= match self.total_keys().await {
                    Err(DataError::NotCountable) => true,
                    total => listed.count + listed.omitted >= total?,
                };
                content.extend((listed.omitted > 0).then(|| (NOT_COMPARED.to_owned(), None)));
            }
            content.extend(is_complete.then_some((item, Some(listed.fingerprint))));
        }
        Ok(content)
    }
}

/// No route shows the passwords, but each start rewrites the file from what it has read.
fn passwords(data: &DataDir) -> Option<Fingerprint> {
    let file = read_json(data, USERS.file())?;
    let users = members(&file).filter(|user| user["username"] != TRIAL_USER);
    Some(project(users, &["username", "password_hash", "mfa_secret"]))
}

/// No route lists consent records. The counts show that the server has read their file.
fn consent(data: &DataDir) -> Option<Fingerprint> {
    let file = read_json(data, CONSENT.file())?;
    let records = members(file.get("records")?).flat_map(members);
    let fields = [
        "id",
        "subject_id",
        "purpose",
        "granted",
        "timestamp",
        "source",
        "expires_at",
        "version",
        "metadata",
    ];
    let mut fingerprint = project(records, &fields);
    for subject in file["do_not_sell_list"].as_array().into_iter().flatten() {
        fingerprint.add([subject]);
    }
    Some(fingerprint)
}

fn project<'a>(records: impl IntoIterator<Item = &'a Value>, fields: &[&str]) -> Fingerprint {
    let mut listed = Listed::default();
    for record in records {
        listed.add(record, fields);
    }
    listed.fingerprint
}

fn members(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(|it| it.values())
}

/// Returns `None` unless the file is a plain JSON object. Blocking.
fn read_json(data: &DataDir, name: &str) -> Option<Value> {
    let parse = |text: &[u8]| serde_json::from_slice(text).ok();
    let file = settled::read(data, name, Extent::Whole, parse).ok()??;
    file.content.filter(Value::is_object)
}
