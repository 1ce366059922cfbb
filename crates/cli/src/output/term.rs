//! How every word leaves the program: data to stdout, all else to stderr. A reader that has gone away,
//! as `head` does, ends the words and not the work.

use std::io::{self, IsTerminal as _, Write as _};

use crate::commands::status::{WIDTH, wrapped};

/// One line, or several, of data.
pub fn data(text: &str) {
    let _ = written(text);
}

/// As [`data`], for whoever must know when to stop.
pub fn written(text: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{text}")
}

/// For a person, as it is.
pub fn remark(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// For a person: on a terminal within its width, elsewhere as it is, since programs look for words in it.
pub fn tell(text: &str) {
    match io::stderr().is_terminal() {
        true => remark(&fitted(text)),
        false => remark(text),
    }
}

/// What is to be typed stays on one line, so that it can be copied: a line that is a command, and what stands in
/// backticks.
fn fitted(text: &str) -> String {
    const GLUE: &str = "\0";
    let fit = |line: &str| {
        if line.trim_start().starts_with("aegis-updates ") {
            return line.to_owned();
        }
        let glued = line.split('`').enumerate().map(|(at, part)| match at % 2 {
            0 => part.to_owned(),
            _ => part.replace(' ', GLUE),
        });
        let lines = wrapped(&glued.collect::<Vec<_>>().join("`"), WIDTH, "    ");
        lines.join("\n").replace(GLUE, " ")
    };
    text.lines().map(fit).collect::<Vec<_>>().join("\n")
}

/// The last lines that a person was told, from a terminal.
pub fn erase(lines: usize) {
    let _ = write!(std::io::stderr(), "\x1b[{lines}A\x1b[J");
}

/// A line for a person, formatted as `format!` does.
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
    fn a_long_sentence_is_broken_beside_its_command() {
        let (words, command) = ("word ".repeat(18), "`aegis-updates plan cancel p-1`");
        let broken = format!("{}\n    {command} ends it", words.trim_end());
        assert_eq!(fitted(&format!("{words}{command} ends it")), broken);
    }
}
