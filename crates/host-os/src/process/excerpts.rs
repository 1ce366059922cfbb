//! Keeps the output of failed programs and requests on this host.
//!
//! The database's log and responses, and the output of a hook that talks to it, can contain records.
//! Failure messages reach viewers, the journal and notifications, so they only point to `node logs`,
//! which needs the operator role and returns the excerpts that are kept here.
//!
//! Like the daemon's log, the excerpts belong to the whole process. They are also written to that log,
//! which outlives the process.

use std::sync::Mutex;

use aegis_updates_model::base::text::plain_text;

use crate::{MutexExt as _, unix_ms};

const EXCERPTS_MAX: usize = 32;
const LINES_MAX: usize = 8;
const LINE_MAX_CHARS: usize = 300;
/// A source that fails again within this time is not logged again, because probes repeat every second.
const LOG_INTERVAL_MS: u64 = 10_000;
const POINTER: &str = "see `node logs`";

static EXCERPTS: Mutex<Excerpts> = Mutex::new(Excerpts(Vec::new()));

/// The last lines that one source printed when it last failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excerpt {
    /// The program or URL, as the failure message names it.
    pub source: String,
    pub unix_ms: u64,
    pub lines: Vec<String>,
}

/// The newest excerpt of each source, oldest first.
struct Excerpts(Vec<Excerpt>);

impl Excerpts {
    /// Returns the time of the excerpt that the new one replaces.
    fn insert(&mut self, excerpt: Excerpt) -> Option<u64> {
        let position = self.0.iter().position(|it| it.source == excerpt.source);
        let replaced = position.map(|index| self.0.remove(index).unix_ms);
        if self.0.len() == EXCERPTS_MAX {
            self.0.remove(0);
        }
        self.0.push(excerpt);
        replaced
    }
}

/// Keeps the end of `output`, and returns the words that take its place in a message. Returns `None`
/// if the output is blank.
pub fn keep(source: &str, output: &str) -> Option<&'static str> {
    let lines = last_lines(output);
    if lines.is_empty() {
        return None;
    }
    let output = lines.join("\n");
    let now_ms = unix_ms();
    let replaced = EXCERPTS.locked().insert(Excerpt {
        source: source.to_owned(),
        unix_ms: now_ms,
        lines,
    });
    if replaced.is_none_or(|at_ms| now_ms.abs_diff(at_ms) > LOG_INTERVAL_MS) {
        tracing::info!(source, output, "kept the output of a failure");
    }
    Some(POINTER)
}

/// Keeps the end of `output`, and returns `message` with a pointer to it.
pub fn refer(message: impl std::fmt::Display, source: &str, output: &str) -> String {
    match keep(source, output) {
        Some(pointer) => format!("{message}; {pointer}"),
        None => message.to_string(),
    }
}

/// Returns the excerpts, oldest first.
pub fn list() -> Vec<Excerpt> {
    EXCERPTS.locked().0.clone()
}

fn last_lines(output: &str) -> Vec<String> {
    let text = plain_text(output);
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty());
    let shorten = |line: &str| line.chars().take(LINE_MAX_CHARS).collect::<String>();
    let mut lines = Vec::from_iter(lines.rev().take(LINES_MAX).map(shorten));
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_points_only_to_output_that_exists() {
        assert_eq!(refer("failed", "blank", " \n\x1b[0m\n"), "failed");
        assert_eq!(
            refer("failed", "noisy", "\x1b[31mjane\x1b[0m\n"),
            "failed; see `node logs`"
        );
        let find = |source: &str| list().into_iter().find(|it| it.source == source);
        assert_eq!(find("blank"), None);
        assert_eq!(find("noisy").unwrap().lines, ["jane"]);
    }

    #[test]
    fn excerpt_is_limited_to_short_last_lines() {
        let output = format!("{}{}", "early\n".repeat(20), "é".repeat(999));
        let lines = last_lines(&output);
        assert_eq!(lines.len(), LINES_MAX);
        assert_eq!(lines[LINES_MAX - 1], "é".repeat(LINE_MAX_CHARS));
    }

    #[test]
    fn repeating_source_displaces_no_other() {
        let excerpt = |source: usize, unix_ms: u64| Excerpt {
            source: source.to_string(),
            unix_ms,
            lines: Vec::new(),
        };
        let mut excerpts = Excerpts(vec![excerpt(0, 0), excerpt(1, 0)]);
        for now_ms in 1..100 {
            assert_eq!(excerpts.insert(excerpt(1, now_ms)), Some(now_ms - 1));
        }
        assert_eq!(excerpts.0, [excerpt(0, 0), excerpt(1, 99)]);
        for source in 2..=EXCERPTS_MAX {
            assert_eq!(excerpts.insert(excerpt(source, 100)), None);
        }
        assert_eq!(excerpts.0.len(), EXCERPTS_MAX);
        assert_eq!(excerpts.0[0], excerpt(1, 99));
    }
}
