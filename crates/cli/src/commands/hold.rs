//! `cluster hold` and `cluster release-hold`. A hold blocks rolls (rolling updates) for a limited
//! time, for example during an incident or a holiday.

use aegis_updates_api as api;
use aegis_updates_api::cluster::{HoldRequest, Holds, ReleaseHoldRequest};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::text::format_names;
use clap::Subcommand;

use crate::exit::Failure;
use crate::output::term::note;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub enum HoldVerb {
    /// Block rolls for a period of time (requires --reason)
    ///
    /// Rollbacks are still allowed. The hold ends after --for, or when you run `aegis-updates
    /// cluster release-hold`.
    Hold {
        /// End the hold automatically after this long, such as 2h
        #[arg(long = "for", default_value = "8h", value_name = "DURATION")]
        lasts: Millis,
    },
    /// Release your hold so that rolls can proceed
    ReleaseHold {
        /// Release every hold, including those of other operators
        #[arg(long)]
        all: bool,
        /// Release only this operator's hold
        #[arg(long, value_name = "NAME", conflicts_with = "all")]
        of: Option<String>,
    },
}

pub(crate) async fn run(session: &Session, verb: HoldVerb) -> Result<(), Failure> {
    let client = &session.client;
    match verb {
        HoldVerb::Hold { lasts } => {
            let message = "a hold requires `--reason TEXT`, which tells other operators why rolls are blocked";
            session.require_reason(message)?;
            let ttl = lasts.to_string();
            client.place_hold(&HoldRequest { ttl }).await?;
            note!(
                "rolls are on hold for {lasts}. To end the hold sooner, run `aegis-updates cluster release-hold`"
            );
        }
        HoldVerb::ReleaseHold { all, of } => release(session, all, of).await?,
    }
    Ok(())
}

/// Releases the named operator's hold, every hold if `all` is set, or else the caller's own.
async fn release(session: &Session, all: bool, owner: Option<String>) -> Result<(), Failure> {
    let client = &session.client;
    let outcome: api::WriteOutcome = match &owner {
        Some(owner) => client.release_hold_of(owner).await?,
        None => client.release_holds(&ReleaseHoldRequest { all }).await?,
    };
    // Report the result together with the holds that remain.
    let Holds { holds, .. } = client.holds().await?;
    let remaining_owners: Vec<&str> = holds.iter().map(|hold| hold.id.as_str()).collect();
    match (outcome.changed, remaining_owners.is_empty()) {
        (true, true) => note!("hold released; rolls are allowed again"),
        (false, true) => note!("no hold is active"),
        (true, false) => note!(
            "hold released; rolls are still held by {}",
            format_names(&remaining_owners)
        ),
        (false, false) => {
            let subject =
                owner.map_or_else(|| "you have".to_owned(), |owner| format!("{owner} has"));
            let remaining_owners = format_names(&remaining_owners);
            return Err(Failure::NotConfirmed(format!(
                "{subject} no hold; rolls are held by {remaining_owners}"
            )));
        }
    }
    Ok(())
}
