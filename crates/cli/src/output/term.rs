//! Terminal output: data goes to stdout, and messages for the user go to stderr.
//!
//! Unlike `println!`, these functions do not panic on a write error. If a reader such as `head`
//! closes the pipe, the output is lost but the command still finishes its work.

use std::io::{self, IsTerminal as _, Write as _};

use crate::commands::status::{WIDTH, wrapped};

/// Prints one or more lines to stdout, ignoring write errors.
pub fn data(text: &str) {
    let _ = written(text);
}

/// Like `data`, but returns the write error so that a streaming command can stop.
pub fn written(text: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{text}")
}

/// Prints a message to stderr without wrapping it.
pub fn remark(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints a message to stderr. The message is wrapped only on a terminal, because scripts search it
/// for phrases.
pub fn tell(text: &str) {
    if io::stderr().is_terminal() {
        remark(&wrap_message(text))
    } else {
        remark(text)
    }
}

/// Wraps text to `WIDTH`. Commands stay on one line so that they can be copied: a line that starts
/// with `aegis-updates` and text in backticks are never split.
fn wrap_message(text: &str) -> String {
    let wrap_line = |line: &str| {
        if line.trim_start().starts_with("aegis-updates ") {
            return line.to_owned();
        }
        wrapped(line, WIDTH, "    ").join("\n")
    };
    text.lines().map(wrap_line).collect::<Vec<_>>().join("\n")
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
        let (words, command) = ("word ".repeat(18), "`aegis-updates plan cancel p-1`");
        let expected = format!("{}\n    {command} ends it", words.trim_end());
        assert_eq!(wrap_message(&format!("{words}{command} ends it")), expected);
    }
}
