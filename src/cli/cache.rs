//! Cached values: kept at the member that is asked, and taken out of service at all of them.

use clap::Subcommand;

use super::exit::Exit;
use super::journal::follow_family;
use super::output::{self, Column, columns};
use super::say::note;
use super::{Done, Session};
use crate::api;
use crate::api::cache::{Cached, Invalidate, Keep, path};
use crate::base::base64::Base64;
use crate::journal::family::Family;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Cached values, and from when on they count
    #[command(subcommand)]
    Cache(CacheVerb),
}

#[derive(Debug, Subcommand)]
pub enum CacheVerb {
    /// What the member that you ask keeps under a key, if it may still be served
    Get { key: String },
    /// Have that member keep a text
    Set {
        key: String,
        value: String,
        /// In which it is true
        #[arg(long)]
        epoch: u64,
    },
    /// Whether a value of that epoch may be served; exit code 3: no
    Valid {
        key: String,
        #[arg(long)]
        epoch: u64,
    },
    /// Have no member serve what is from before an epoch
    Invalidate {
        #[arg(required_unless_present = "all")]
        keys: Vec<String>,
        /// Whatever is cached
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        /// The first whose values may be served
        #[arg(long)]
        epoch: u64,
    },
    /// Every invalidation from now on, as it happens
    Follow,
}

const CACHED: &[Column<Cached>] = columns![Cached:
    "key" key, "value" value as text, "epoch" epoch, "served from epoch" floor,
    "found until now" hit_ratio as percent,
];

pub async fn run(session: &Session, Verbs::Cache(verb): Verbs) -> Done {
    let client = &session.client;
    match verb {
        CacheVerb::Get { key } => {
            let answer: Cached = client.get_confirmed(&path(&key)).await?;
            output::fields(session.globals.output, &answer, &answer, CACHED);
            if answer.value.is_none() {
                note!("nothing that may be served is kept there");
                return Ok(Exit::Refused);
            }
        }
        CacheVerb::Set { key, value, epoch } => {
            let body = Keep {
                value: value.into_bytes().into(),
                epoch,
            };
            let api::Done { changed } = client.put(&path(&key), &body).await?;
            if !changed {
                note!("{key} is not kept: a newer value is there, or epoch {epoch} is over");
                return Ok(Exit::Refused);
            }
        }
        CacheVerb::Valid { key, epoch } => {
            let answer: Cached = client.get_confirmed(&path(&key)).await?;
            let floor = answer.floor;
            if epoch < floor {
                note!("no: {key} is served from epoch {floor} on");
                return Ok(Exit::Refused);
            }
            note!("yes: {key} is served from epoch {floor} on");
        }
        CacheVerb::Follow => return follow_family(session, Family::CacheInvalidated).await,
        CacheVerb::Invalidate { keys, epoch, .. } => {
            let body = Invalidate { keys, epoch };
            let api::Done { changed } = client.post("/cache/invalidations", &body).await?;
            match changed {
                true => note!("served from epoch {epoch} on, at every member"),
                false => note!("it was so already"),
            }
        }
    }
    Ok(Exit::Reached)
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
