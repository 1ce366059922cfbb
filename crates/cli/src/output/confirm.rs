//! Asks before something is disrupted. Without a terminal nobody can be asked: then `--yes` is needed.

use std::io::{IsTerminal as _, Write as _};

use aegis_updates_api::cluster::Cluster;

use super::term::note;
use crate::Session;
use crate::exit::Failure;

/// Asks y/N.
pub fn agree(session: &Session, question: &str) -> Result<(), Failure> {
    if session.globals.yes {
        return Ok(());
    }
    match answer(&format!("{question} [y/N] "))?.as_str() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::NotConfirmed("not confirmed".to_owned())),
    }
}

/// Asks for the cluster's name, before what cannot be taken back.
pub async fn by_name(session: &Session, what: &str) -> Result<(), Failure> {
    if session.globals.yes {
        return Ok(());
    }
    can_ask(session)?;
    let Cluster { cluster, .. } = session.client.get("/cluster").await?;
    typed(false, what, &cluster)
}

/// As [`by_name`], where the caller knows the name.
pub fn typed(yes: bool, what: &str, name: &str) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    let question = format!("{what}\nType the cluster name ({name}) to confirm: ");
    if answer(&question)? == name && !name.is_empty() {
        return Ok(());
    }
    Err(Failure::NotConfirmed(
        "the name that you entered does not match the cluster name".to_owned(),
    ))
}

/// Fails where there is neither a terminal nor `--yes`.
pub fn can_ask(session: &Session) -> Result<(), Failure> {
    match session.globals.yes {
        true => Ok(()),
        false => there_is_a_terminal(),
    }
}

fn there_is_a_terminal() -> Result<(), Failure> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    let why = "cannot ask for confirmation without a terminal; add `--yes` to proceed";
    Err(Failure::NotConfirmed(why.to_owned()))
}

fn answer(question: &str) -> Result<String, Failure> {
    // Whoever is not asked sees at least what the question was.
    there_is_a_terminal().inspect_err(|_| note!("{}", question.trim_end_matches(" [y/N] ")))?;
    // Without stderr the answer is still read.
    let _ = write!(std::io::stderr(), "{question}");
    let mut line = String::new();
    let read = std::io::stdin().read_line(&mut line);
    read.map_err(|error| {
        Failure::NotConfirmed(format!("failed to read the confirmation: {error}"))
    })?;
    Ok(line.trim().to_owned())
}
