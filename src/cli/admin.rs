//! Administrators and epochs: who is who in this cluster, and since when.

use std::path::PathBuf;

use clap::Subcommand;

use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::say::{data, note};
use super::{Done, Session, confirm};
use crate::access::replacement::{Replacement, statement};
use crate::agent::trust::keys;
use crate::api;
use crate::base::base64::Base64;
use crate::http::epochs::{Advance, Epochs, ReplaceAdmin};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Replace an administrator, also against their will
    #[command(subcommand)]
    Admin(AdminVerb),
    /// Epochs: of who is who, and of snapshots
    #[command(subcommand)]
    Epoch(EpochVerb),
}

#[derive(Debug, Subcommand)]
pub enum AdminVerb {
    /// As an approver, sign that one administrator takes another's place; prints the signature
    Sign {
        /// The id of the token that is to open nothing any more
        old: String,
        /// The id of the administrator's token that stays
        #[arg(long = "with", value_name = "NEW")]
        new: String,
        /// Your private key; your token has its public half
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// Not at once, but when this identity epoch begins (`epoch show`, `epoch advance`)
        #[arg(long, value_name = "EPOCH")]
        at_epoch: Option<u64>,
    },
    /// Put one administrator in another's place, with the signatures of most approvers
    Replace {
        old: String,
        #[arg(long = "with", value_name = "NEW")]
        new: String,
        /// What `admin sign` printed; once for each approver
        #[arg(long = "signature", value_name = "SIGNATURE", required = true)]
        signatures: Vec<Base64>,
        /// As they signed it
        #[arg(long, value_name = "EPOCH")]
        at_epoch: Option<u64>,
    },
}

#[derive(Debug, Subcommand)]
pub enum EpochVerb {
    /// The current ones
    Show,
    /// End the epoch of who is who: what was begun in it and has not ended, does not count
    Advance,
}

const EPOCHS: &[Column<Epochs>] = columns![Epochs:
    "cluster" cluster, "identity epoch" identity, "snapshot epoch" snapshot,
    "administrators" administrators, "to be replaced" replacements as waiting,
];

fn waiting(replacements: &[Replacement]) -> String {
    let told = |one: &Replacement| format!("{} by {} at epoch {}", one.old, one.new, one.epoch);
    output::cell(&replacements.iter().map(told).collect::<Vec<_>>())
}

pub async fn run(session: &Session, verbs: Verbs) -> Done {
    let client = &session.client;
    let epochs: Epochs = client.get_confirmed("/epochs").await?;
    match verbs {
        Verbs::Admin(AdminVerb::Sign {
            old,
            new,
            key,
            at_epoch,
        }) => {
            check(&epochs, &old, at_epoch)?;
            let cluster = &epochs.cluster;
            let flag = at_epoch.map_or_else(String::new, |epoch| format!(" --at-epoch {epoch}"));
            let when = at_epoch.map_or_else(String::new, |epoch| format!(", at epoch {epoch}"));
            let question = format!("Sign that {new} takes the place of {old} in {cluster}{when}?");
            confirm::agree(session, &question)?;
            let message = statement(cluster, &old, &new, epochs.replaced, at_epoch);
            let signature = keys::signature(&key, message.as_bytes()).await;
            data(&Base64::from(signature.map_err(Failure::usage)?).to_string());
            note!(
                "hand it to whoever types `aegis-updates admin replace {old} --with {new}{flag}`"
            );
        }
        Verbs::Admin(AdminVerb::Replace {
            old,
            new,
            signatures,
            at_epoch,
        }) => {
            replace(
                session,
                ReplaceAdmin {
                    old,
                    new,
                    signatures,
                    at_epoch,
                },
                epochs.identity,
            )
            .await?;
        }
        Verbs::Epoch(EpochVerb::Show) => {
            output::fields(session.globals.output, &epochs, &epochs, EPOCHS);
        }
        Verbs::Epoch(EpochVerb::Advance) => {
            let from = epochs.identity;
            client
                .post::<api::Done>("/epochs/identity", &Advance { from })
                .await?;
            note!("epoch {} has begun", from + 1);
            for due in epochs
                .replacements
                .iter()
                .filter(|one| one.epoch == from + 1)
            {
                note!("{} is administrator no more, and {} is", due.old, due.new);
            }
        }
    }
    Ok(Exit::Reached)
}

/// Before anybody signs what cannot be meant.
fn check(epochs: &Epochs, old: &String, at_epoch: Option<u64>) -> Result<(), Failure> {
    // Whoever is to go may have revoked the other one.
    if !epochs.administrators.contains(old) {
        let known = epochs.administrators.join(", ");
        let what = format!("`{old}` is no administrator; these are: {known}");
        return Err(Failure::usage(what));
    }
    if let Some(past) = at_epoch.filter(|at| *at <= epochs.identity) {
        let now = epochs.identity;
        let what = format!(
            "epoch {past} has begun, and this is {now}: name a later one, or none for at once"
        );
        return Err(Failure::usage(what));
    }
    Ok(())
}

async fn replace(session: &Session, body: ReplaceAdmin, epoch: u64) -> Result<(), Failure> {
    let (client, old, new) = (&session.client, &body.old, &body.new);
    client
        .post::<api::Done>("/admins/replacements", &body)
        .await?;
    if let Some(later) = body.at_epoch.filter(|at| *at > epoch) {
        note!("{old} is administrator until identity epoch {later} begins; this is {epoch}");
        note!("the next one begins with `aegis-updates epoch advance`");
        note!("and by itself whenever a member, an administrator or the trusted root changes");
        return Ok(());
    }
    note!("{old} is administrator no more, and {new} is");
    note!("tokens that {old} made in the last 7 days ended with it");
    note!("older ones are good still: `aegis-updates token list`");
    Ok(())
}
