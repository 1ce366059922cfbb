//! Terminal output: data goes to stdout, and messages for the user go to stderr.
//!
//! Text for humans passes through `sanitize`, because much of it comes from checks, archives and
//! other users.
//!
//! Unlike `println!`, these functions do not panic on a write error. The command finishes its work,
//! and `finish` then reports the error.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::sync::OnceLock;

use aegis_updates_model::base::address::redact_urls;
use aegis_updates_model::base::text::plain_text;

use super::report;
use crate::exit_code::Exit;
use crate::output::wrap::{WIDTH, wrapped};

/// The first error in writing to stdout.
static WRITE_ERROR: OnceLock<String> = OnceLock::new();

/// Removes escape sequences, replaces other characters that could control a terminal or reorder its
/// text, and redacts the credentials in URLs.
pub fn sanitize(text: &str) -> String {
    let is_unsafe = |c: char| {
        let is_bidi_control = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        (c.is_control() && c != '\n' && c != '\t') || is_bidi_control
    };
    redact_urls(&plain_text(text)).replace(is_unsafe, " ")
}

/// Prints one or more lines for humans to stdout.
pub fn data(text: &str) {
    verbatim(&sanitize(text));
}

/// Prints to stdout without `sanitize`: a document for programs, or text that was sanitized before
/// it was coloured.
pub fn verbatim(text: &str) {
    if report::hold_text(text) {
        return;
    }
    // A reader such as `head` closes the pipe on purpose.
    if let Err(error) = written(text)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        WRITE_ERROR.get_or_init(|| error.to_string());
    }
}

/// Prints a secret that cannot be shown again, so that a closed pipe is an error too.
pub fn secret(text: &str) {
    if let Err(error) = written(text) {
        WRITE_ERROR.get_or_init(|| {
            format!("{error}; the secret is lost. On a member's host, create another with `aegis-updates token create --role ROLE`")
        });
    }
}

/// Like `verbatim`, but returns the write error so that a streaming command can stop.
pub fn written(text: &str) -> io::Result<()> {
    report::record_stream();
    writeln!(io::stdout(), "{text}")
}

/// Prints any output that was held back. Returns the command's exit code, which is not success if any output was lost.
pub fn finish(exit: Exit) -> Exit {
    report::finish(exit);
    let Some(error) = WRITE_ERROR.get() else {
        return exit;
    };
    tell(&format!(
        "error: failed to write to standard output: {error}"
    ));
    if exit == Exit::Reached {
        Exit::Internal
    } else {
        exit
    }
}

/// Prints a message to stderr without wrapping it.
pub fn remark(text: &str) {
    remark_verbatim(&sanitize(text));
}

/// Like `remark`, for text that was sanitized before terminal codes were added.
pub fn remark_verbatim(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints a message to stderr. The message is wrapped only on a terminal, because scripts search it
/// for phrases.
pub fn tell(text: &str) {
    report::record_note(&sanitize(text));
    if io::stderr().is_terminal() {
        remark(&wrap_message(text))
    } else {
        remark(text)
    }
}

/// Prints an error to stderr, and includes it in the command's JSON or YAML output.
pub fn error(message: impl std::fmt::Display) {
    report::record_error(serde_json::json!({ "error": sanitize(&message.to_string()) }));
    tell(&format!("error: {message}"));
}

/// Wraps the prose in a message to `WIDTH`.
///
/// Any other line may be a command or part of a file, whose meaning a line break would change when
/// it is pasted. The terminal folds such a line without adding one.
fn wrap_message(text: &str) -> String {
    let lines = text.lines().flat_map(|line| {
        let width = if is_prose(line) { WIDTH } else { usize::MAX };
        wrapped(line, width, "    ")
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns whether a line starts with a label such as `error:`, a list marker or a capitalized word.
fn is_prose(line: &str) -> bool {
    let first = line.split_whitespace().next().unwrap_or_default();
    let word = first.trim_end_matches([',', '.', ':']);
    let is_capitalized =
        word.starts_with(char::is_uppercase) && word.chars().all(char::is_alphabetic);
    let is_list_marker = first == "-" || word.parse::<u8>().is_ok();
    is_capitalized || is_list_marker || matches!(first, "error:" | "warning:" | "help:" | "note:")
}

/// Returns whether stdout and stderr lead to the same terminal, pipe or file.
pub fn is_one_stream() -> bool {
    let identity = |stream: BorrowedFd| {
        let metadata = File::from(stream.try_clone_to_owned().ok()?).metadata();
        metadata.ok().map(|it| (it.dev(), it.ino()))
    };
    let (data, messages) = (io::stdout(), io::stderr());
    let is_same_file =
        identity(data.as_fd()).is_some_and(|it| identity(messages.as_fd()) == Some(it));
    is_same_file || data.is_terminal() && messages.is_terminal()
}

/// Erases the last `lines` lines that were printed to stderr, which must be a terminal.
pub fn erase(lines: usize) {
    // ANSI: move the cursor up, then clear to the end of the screen.
    let _ = write!(std::io::stderr(), "\x1b[{lines}A\x1b[J");
}

/// Formats a message like `format!` and prints it to stderr, wrapped if stderr is a terminal.
#[macro_export]
macro_rules! note {
    ($($part:tt)*) => {
        $crate::output::term::tell(&format!($($part)*))
    };
}

pub use note;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapping_keeps_commands_on_one_line() {
        let (words, command) = ("Word ".repeat(18), "`aegis-updates plan cancel p-1`");
        let expected = format!("{}\n    {command} ends it", words.trim_end());
        assert_eq!(wrap_message(&format!("{words}{command} ends it")), expected);
    }

    #[test]
    fn commands_and_file_excerpts_are_not_wrapped() {
        for start in [
            "pm2 delete db &&",
            "  sudo -u aegis",
            "(umask 077;",
            "PM2_HOME=/srv pm2",
            "ExecStart=/opt/db",
            "  args:",
            "# Port",
        ] {
            let text = format!("Run:\n{start}{}", " --flag value".repeat(20));
            assert_eq!(wrap_message(&text), text);
        }
    }

    #[test]
    fn stray_backtick_does_not_split_a_command() {
        let command = format!("`pm2 start{}`", " --flag value".repeat(20));
        for text in [
            format!("error: it`s down; run {command}"),
            format!("error: run {command}, it`s down"),
        ] {
            assert!(wrap_message(&text).contains(&command), "{text}");
        }
    }
}
