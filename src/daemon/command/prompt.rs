//! Reads the operator's replies, and explains an interruption.

use std::io::{self, Write as _};

use aegis_updates_cli::output::term;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

/// What a shell reports for a process that SIGINT has ended.
const EXIT_INTERRUPTED: i32 = 130;

/// Reads one line, without its line ending. Returns `None` at the end of the input.
pub(crate) fn line(question: &str) -> Option<String> {
    let _ = write!(io::stderr(), "{}", term::sanitize(question));
    io::stdin().lines().next()?.ok()
}

/// Like `line`, but the terminal does not show the reply. Returns `None` if it cannot be hidden.
pub(crate) fn hidden_line(question: &str) -> Option<String> {
    let original = tcgetattr(io::stdin()).ok()?;
    let mut hidden = original.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden).ok()?;
    let reply = line(question);
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, &original);
    reply
}

/// From now on, Ctrl-C restores the terminal, advises repeating the command, and exits.
pub(crate) fn explain_interruption() {
    let Ok(mut interrupt) = signal(SignalKind::interrupt()) else {
        return;
    };
    let original = tcgetattr(io::stdin());
    tokio::spawn(async move {
        interrupt.recv().await;
        if let Ok(original) = original {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &original);
        }
        term::remark(
            "\nerror: interrupted. The database was not stopped. To continue, repeat the command",
        );
        std::process::exit(EXIT_INTERRUPTED);
    });
}
