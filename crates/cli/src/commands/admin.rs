//! The `admin` and `epoch` commands.
//!
//! A majority of the approvers (token holders with a signing key) can replace an administrator,
//! either immediately or at a later identity epoch. Each approver runs `admin sign`, and `admin
//! replace` submits the signatures.
//!
//! The identity epoch is a counter that advances on request, and when a member, an administrator or
//! the trusted release root changes. The snapshot epoch is a separate counter that numbers the
//! state snapshots.

use std::path::PathBuf;

use aegis_updates_api::epochs::{Advance, Epochs, ReplaceAdmin};
use aegis_updates_host_os::text;
use aegis_updates_host_release::keys;
use aegis_updates_model::access::replacement::{Replacement, statement};
use aegis_updates_model::base::base64::{Base64, Malformed};
use clap::Subcommand;

use crate::exit::{Exit, Failure};
use crate::output::term::{data, note};
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Replace an administrator with the signatures of a majority of approvers
    #[command(subcommand)]
    Admin(AdminVerb),
    /// Show the current epochs, or advance the identity epoch
    #[command(subcommand)]
    Epoch(EpochVerb),
}

#[derive(Debug, Subcommand)]
pub enum AdminVerb {
    /// Sign an administrator's replacement as an approver, and print the signature
    Sign {
        /// ID of the admin token to revoke
        old: String,
        /// ID of the existing admin token that replaces it
        #[arg(long = "with", value_name = "NEW")]
        new: String,
        /// Your private key, which must match your token's public key
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// Identity epoch at which the replacement takes effect [default: immediately]
        ///
        /// See `aegis-updates epoch show` and `aegis-updates epoch advance`.
        #[arg(long, value_name = "EPOCH")]
        at_epoch: Option<u64>,
    },
    /// Replace an administrator with the signatures of a majority of approvers
    ///
    /// Revokes OLD and undoes its token changes of the last 7 days. OLD does not have to consent.
    Replace {
        /// ID of the admin token to revoke
        old: String,
        /// ID of the existing admin token that replaces it
        #[arg(long = "with", value_name = "NEW")]
        new: String,
        /// Signature printed by `admin sign`. Repeat for each approver
        #[arg(long = "signature", value_name = "SIGNATURE", required = true, value_parser = parse_signature)]
        signatures: Vec<Base64>,
        /// Identity epoch that the approvers passed to `admin sign`, if any
        #[arg(long, value_name = "EPOCH")]
        at_epoch: Option<u64>,
    },
}

#[derive(Debug, Subcommand)]
pub enum EpochVerb {
    /// Show the current identity and snapshot epochs
    Show,
    /// Start the next identity epoch
    ///
    /// Invalidates operations that were started in the current identity epoch and have not
    /// finished. Administrator replacements that are scheduled for the new epoch take effect.
    Advance,
}

const EPOCHS: &[Column<Epochs>] = columns![Epochs:
    "cluster" cluster, "identity epoch" identity, "snapshot epoch" snapshot,
    "administrators" administrators, "scheduled replacements" replacements as format_replacements,
];

fn format_replacements(replacements: &[Replacement]) -> String {
    let describe = |replacement: &Replacement| {
        format!(
            "{} with {} at epoch {}",
            replacement.old, replacement.new, replacement.epoch
        )
    };
    output::cell(&replacements.iter().map(describe).collect::<Vec<_>>())
}

pub(crate) async fn run(session: &Session, verbs: Verbs) -> CommandResult {
    let client = &session.client;
    let epochs: Epochs = client.epochs().await?;
    match verbs {
        Verbs::Admin(AdminVerb::Sign {
            old,
            new,
            key,
            at_epoch,
        }) => {
            validate_replacement(&epochs, &old, at_epoch)?;
            let cluster = &epochs.cluster;
            let epoch_flag =
                at_epoch.map_or_else(String::new, |epoch| format!(" --at-epoch {epoch}"));
            let epoch_suffix =
                at_epoch.map_or_else(String::new, |epoch| format!(" at identity epoch {epoch}"));
            let question = format!(
                "Sign the replacement of {old} with {new} in cluster {cluster}{epoch_suffix}?"
            );
            confirm::yes_no(session, &question)?;
            // The statement includes the number of earlier replacements, so a signature cannot be
            // reused for a later one.
            let message = statement(cluster, &old, &new, epochs.replaced, at_epoch);
            let signature = keys::signature(&key, message.as_bytes()).await;
            data(&Base64::from(signature.map_err(Failure::usage)?).to_string());
            note!(
                "once a majority of the approvers have signed, submit every signature with \
                 `aegis-updates admin replace {old} --with {new}{epoch_flag} --signature SIGNATURE`"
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
            output::print_fields(session.globals.output, &epochs, &epochs, EPOCHS);
        }
        Verbs::Epoch(EpochVerb::Advance) => {
            let from = epochs.identity;
            client.advance_identity_epoch(&Advance { from }).await?;
            note!("advanced to identity epoch {}", from + 1);
            // Report the scheduled replacements that the new epoch put into effect.
            for due in epochs
                .replacements
                .iter()
                .filter(|replacement| replacement.epoch == from + 1)
            {
                note!("replaced administrator {} with {}", due.old, due.new);
            }
        }
    }
    Ok(Exit::Reached)
}

/// Rejects an invalid replacement before the approver signs it.
fn validate_replacement(
    epochs: &Epochs,
    old: &String,
    at_epoch: Option<u64>,
) -> Result<(), Failure> {
    // Check only the old administrator, who may have revoked the new one's token.
    if !epochs.administrators.contains(old) {
        let admin_list = epochs.administrators.join(", ");
        let message = format!("`{old}` is not an administrator (administrators: {admin_list})");
        return Err(Failure::usage(message));
    }
    if let Some(past_epoch) = at_epoch.filter(|at| *at <= epochs.identity) {
        let current_epoch = epochs.identity;
        let message = format!(
            "identity epoch {past_epoch} has already started (current epoch: {current_epoch}); pass a later epoch, \
             or omit `--at-epoch` for an immediate replacement"
        );
        return Err(Failure::usage(message));
    }
    Ok(())
}

/// Submits the signed replacement and reports when it takes effect.
async fn replace(session: &Session, body: ReplaceAdmin, current_epoch: u64) -> Result<(), Failure> {
    let (client, old, new) = (&session.client, &body.old, &body.new);
    client.replace_admin(&body).await?;
    if let Some(effective_epoch) = body.at_epoch.filter(|at| *at > current_epoch) {
        note!(
            "{old} remains an administrator until identity epoch {effective_epoch} (current: {current_epoch})"
        );
        note!("to start the next epoch, run `aegis-updates epoch advance`");
        note!(
            "the epoch also advances when a member, an administrator or the trusted root changes"
        );
        return Ok(());
    }
    note!("replaced administrator {old} with {new}");
    note!("tokens that {old} created in the last 7 days are revoked");
    note!("older tokens remain valid; review them with `aegis-updates token list`");
    Ok(())
}

/// Parses a signature that may have been saved by an editor or wrapped by a mail client.
fn parse_signature(pasted: &str) -> Result<Base64, Malformed> {
    let pasted = text::decode(pasted.as_bytes()).map_err(|_| Malformed)?;
    let joined: String = pasted.split_whitespace().collect();
    joined.parse()
}
