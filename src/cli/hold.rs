//! Rolls on hold, for an incident or a holiday.

use clap::Subcommand;

use super::Session;
use super::exit::Failure;
use super::say::note;
use crate::api;
use crate::api::cluster::{Hold, Holds, LetGo};
use crate::base::duration::Millis;
use crate::base::text::few;

#[derive(Debug, Subcommand)]
pub enum HoldVerb {
    /// Have nothing rolled for a while; why stands in --reason. The way back stays open
    Hold {
        /// As in 2h
        #[arg(long = "for", value_name = "TIME", default_value = "8h")]
        lasts: Millis,
    },
    /// Let releases be rolled again
    ReleaseHold {
        /// Also what others hold up
        #[arg(long)]
        all: bool,
        /// Only what this colleague holds up
        #[arg(long, value_name = "NAME", conflicts_with = "all")]
        of: Option<String>,
    },
}

pub async fn run(session: &Session, verb: HoldVerb) -> Result<(), Failure> {
    let client = &session.client;
    match verb {
        HoldVerb::Hold { lasts } => {
            if session.globals.reason.is_none() {
                let what = "say why, with --reason: whoever wants to roll something reads it";
                return Err(Failure::usage(what));
            }
            let ttl = lasts.to_string();
            client.post::<api::Done>("/holds", &Hold { ttl }).await?;
            note!("nothing is rolled for {lasts}; `aegis-updates cluster release-hold` ends that");
        }
        HoldVerb::ReleaseHold { all, of } => release(session, all, of).await?,
    }
    Ok(())
}

async fn release(session: &Session, all: bool, of: Option<String>) -> Result<(), Failure> {
    let client = &session.client;
    let done: api::Done = match &of {
        Some(of) => {
            let encoded: String = of.bytes().map(|byte| format!("%{byte:02X}")).collect();
            client.delete(&format!("/holds/{encoded}")).await?
        }
        None => client.post("/holds/release", &LetGo { all }).await?,
    };
    let Holds { holds, .. } = client.get("/holds").await?;
    let others: Vec<&str> = holds.iter().map(|hold| hold.id.as_str()).collect();
    match (done.changed, others.is_empty()) {
        (true, true) => note!("releases may be rolled again"),
        (false, true) => note!("nothing was on hold"),
        (true, false) => note!(
            "that hold has ended; rolls are still held by {}",
            few(&others)
        ),
        (false, false) => {
            let (of, others) = (of.unwrap_or_default(), few(&others));
            return Err(Failure::NotConfirmed(format!(
                "{of} has no hold; rolls are held by {others}"
            )));
        }
    }
    Ok(())
}
