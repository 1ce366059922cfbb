//! The `cache` commands. A value is stored only on the connected member, but an invalidation
//! applies to every member.
//!
//! Each value has a cache epoch, a version number that the caller chooses. An invalidation raises a
//! key's `floor`, which is the oldest epoch that is still valid.

use std::io::IsTerminal as _;

use aegis_updates_api as api;
use aegis_updates_api::cache::{CachedValue, Invalidate, PutCacheValue};
use aegis_updates_cluster::journal::family::Family;
use aegis_updates_model::base::base64::Base64;
use clap::Subcommand;

use super::journal::follow_family;
use crate::exit::{Exit, Failure};
use crate::output::term::note;
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Read, write and invalidate cached values
    #[command(subcommand)]
    Cache(CacheVerb),
}

#[derive(Debug, Subcommand)]
pub enum CacheVerb {
    /// Read a value from the connected member's cache
    ///
    /// Exits with status 3 if the key is not cached or its value was invalidated.
    Get {
        /// Cache key
        key: String,
    },
    /// Store a value in the connected member's cache
    Set {
        /// Cache key
        key: String,
        /// Text to store
        value: String,
        /// Cache epoch that the value belongs to
        #[arg(long)]
        epoch: u64,
    },
    /// Check whether a key's value from a given cache epoch is still valid
    ///
    /// Exits with status 3 if it was invalidated.
    Valid {
        /// Cache key
        key: String,
        /// Cache epoch of the value
        #[arg(long)]
        epoch: u64,
    },
    /// Invalidate values from before a cache epoch on every member
    ///
    /// An invalidation cannot be undone.
    Invalidate {
        /// Cache keys to invalidate
        #[arg(required_unless_present = "all", value_name = "KEY")]
        keys: Vec<String>,
        /// Invalidate every key
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        /// Oldest cache epoch that remains valid
        #[arg(long)]
        epoch: u64,
    },
    /// Print invalidations as they happen
    Follow,
}

const CACHED: &[Column<CachedValue>] = columns![CachedValue:
    "key" key, "value" value as text, "epoch" epoch, "valid from epoch" floor,
    "hit ratio" hit_ratio as percent,
];

pub(crate) async fn run(session: &Session, Verbs::Cache(verb): Verbs) -> CommandResult {
    let client = &session.client;
    match verb {
        CacheVerb::Get { key } => {
            let response: CachedValue = client.cached_value(&key).await?;
            output::print_fields(session.globals.output, &response, &response, CACHED);
            if response.value.is_none() {
                note!("no valid value is cached for {key} on this member");
                return Ok(Exit::Refused);
            }
        }
        CacheVerb::Set { key, value, epoch } => {
            let body = PutCacheValue {
                value: value.into_bytes().into(),
                epoch,
            };
            let api::WriteOutcome { changed } = client.put_cached_value(&key, &body).await?;
            if !changed {
                note!(
                    "{key} was not stored: a newer value exists, or cache epoch {epoch} was invalidated"
                );
                return Ok(Exit::Refused);
            }
        }
        CacheVerb::Valid { key, epoch } => {
            let response: CachedValue = client.cached_value(&key).await?;
            let floor = response.floor;
            if epoch < floor {
                note!("no: values of {key} are valid from cache epoch {floor}");
                return Ok(Exit::Refused);
            }
            note!("yes: values of {key} are valid from cache epoch {floor}");
        }
        CacheVerb::Follow => return follow_family(session, Family::CacheInvalidated).await,
        // With `--all`, `keys` is empty, which the API treats as every key.
        CacheVerb::Invalidate { keys, epoch, .. } => {
            confirm_large_jump(session, &keys, epoch).await?;
            let body = Invalidate { keys, epoch };
            let api::WriteOutcome { changed } = client.invalidate_cache(&body).await?;
            if changed {
                note!("invalidated values from before cache epoch {epoch} on every member")
            } else {
                note!("no change: already invalidated")
            }
        }
    }
    Ok(Exit::Reached)
}

/// On a terminal, asks before an epoch that looks like a typing mistake. No value could be cached
/// again until the application reaches it.
async fn confirm_large_jump(session: &Session, keys: &[String], epoch: u64) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    // A key that was never invalidated has the floor of the whole cache.
    let key = keys.first().map_or("aegis-updates floor", String::as_str);
    let CachedValue { floor, .. } = session.client.cached_value(key).await?;
    if epoch <= floor.saturating_mul(2).saturating_add(1_000_000) {
        return Ok(());
    }
    let question = format!(
        "Jump from cache epoch {floor} to {epoch}? This cannot be undone, and no value with a lower epoch can be stored afterwards."
    );
    confirm::yes_no(session, &question)
}

fn text(value: &Option<Base64>) -> String {
    let text = value
        .as_ref()
        .map(|value| String::from_utf8_lossy(value.as_bytes()));
    text.map_or_else(|| "-".to_owned(), |text| text.into_owned())
}

fn percent(ratio: &f64) -> String {
    format!("{:.0} %", ratio * 100.0)
}
