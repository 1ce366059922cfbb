//! Confirmation prompts for disruptive commands. `--yes` skips them, and is required if stdin is
//! not a terminal.

use std::io::{IsTerminal as _, Write as _};

use aegis_updates_api::cluster::Cluster;

use crate::exit::Failure;
use crate::globals::Format;
use crate::output::term::note;
use crate::session::Session;

pub(crate) fn is_interactive(session: &Session) -> bool {
    !session.globals.yes
        && session.globals.output == Format::Table
        && std::io::stdin().is_terminal()
}

/// Asks a yes/no question. Returns an error unless the user answers yes.
pub(crate) fn yes_no(session: &Session, question: &str) -> Result<(), Failure> {
    ask(session.globals.yes, question)
}

/// Like `yes_no`, for a command that has no session. `skip_prompt` is the value of `--yes`.
pub fn ask(skip_prompt: bool, question: &str) -> Result<(), Failure> {
    if skip_prompt {
        return Ok(());
    }
    match prompt(question, " [y/N] ")?.as_str() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::NotConfirmed("not confirmed".to_owned())),
    }
}

/// Asks whether a plan erases `nodes`, or leaves them out, and returns true for the former. Only the
/// whole word erases, so that the usual `y` never loses data.
pub(crate) fn erase_or_leave_out(nodes: &str, has_other_nodes: bool) -> Result<bool, Failure> {
    let erase = format!("To restart {nodes} and lose all data there, enter `erase`");
    let reply = match has_other_nodes {
        true => prompt(&format!("{erase}. Continue without {nodes}?"), " [y/N] ")?,
        false => prompt(&erase, ": ")?,
    };
    match reply.as_str() {
        "erase" => Ok(true),
        "y" | "Y" | "yes" if has_other_nodes => Ok(false),
        _ => Err(Failure::NotConfirmed("not confirmed".to_owned())),
    }
}

/// Asks the user to type the cluster's name. Used before actions that are risky or cannot be
/// undone.
pub(crate) async fn by_name(session: &Session, warning: &str) -> Result<(), Failure> {
    if session.globals.yes {
        return Ok(());
    }
    require_terminal()?;
    let Cluster { cluster, .. } = session.client.cluster().await?;
    // `--yes` was handled above, so always prompt.
    typed(false, warning, &cluster)
}

/// Like `by_name`, for a caller that already knows the cluster's name. `skip_prompt` is the value
/// of `--yes`.
pub fn typed(skip_prompt: bool, warning: &str, name: &str) -> Result<(), Failure> {
    if skip_prompt {
        return Ok(());
    }
    let question = format!("{warning}\nType the cluster name ({name}) to confirm: ");
    check_name(&prompt(&question, "")?, name)
}

fn check_name(entered: &str, name: &str) -> Result<(), Failure> {
    let why = match entered {
        "" => "aborted",
        _ if entered == name => return Ok(()),
        _ => "the name that you entered does not match the cluster name",
    };
    Err(Failure::NotConfirmed(why.to_owned()))
}

fn require_terminal() -> Result<(), Failure> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    let why = "cannot ask for confirmation without a terminal; add `--yes` to proceed";
    Err(Failure::NotConfirmed(why.to_owned()))
}

fn prompt(question: &str, choices: &str) -> Result<String, Failure> {
    // Without a terminal, still print the question so that the user sees what `--yes` would
    // confirm.
    require_terminal().inspect_err(|_| note!("{question}"))?;
    let question = crate::output::term::sanitize(question);
    // Read the reply even if stderr is closed.
    let _ = write!(std::io::stderr(), "{question}{choices}");
    let mut line = String::new();
    let read = std::io::stdin().read_line(&mut line);
    read.map_err(|error| {
        Failure::NotConfirmed(format!("failed to read the confirmation: {error}"))
    })?;
    Ok(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_reply_aborts() {
        let error = |entered: &str, name: &str| check_name(entered, name).unwrap_err().to_string();
        assert!(error("", "c").ends_with("aborted"));
        assert!(error("", "").ends_with("aborted"));
        assert!(error("d", "c").contains("does not match"));
        assert!(check_name("c", "c").is_ok());
    }
}
