//! The demo's progress output. Tests and `--verbose` print one line per event, with the time since
//! the scenario started. Compact mode replaces the events with one line that is redrawn in place.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use super::clock::Clock;

const CLEAR_LINE: &str = "\r\x1b[K";
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

static IS_COMPACT: AtomicBool = AtomicBool::new(false);

/// Selects compact mode for the whole process.
pub fn set_compact(is_compact: bool) {
    IS_COMPACT.store(is_compact, Ordering::Relaxed);
}

fn is_compact() -> bool {
    IS_COMPACT.load(Ordering::Relaxed)
}

fn has_progress_line() -> bool {
    is_compact()
        && std::io::stdout().is_terminal()
        && std::env::var("TERM").as_deref() != Ok("dumb")
}

/// Prints events with timestamps relative to `from_ms`.
#[derive(Debug, Clone, Copy)]
pub struct EventPrinter {
    pub clock: Clock,
    pub from_ms: u64,
    /// Suppresses the output, for callers that print a summary afterwards.
    pub quiet: bool,
}

impl EventPrinter {
    pub fn starting_now(clock: Clock, quiet: bool) -> Self {
        Self {
            clock,
            from_ms: clock.now_ms(),
            quiet,
        }
    }

    /// Prints an event that is happening now. The empty column aligns it with lines that show a
    /// node's role.
    pub fn print_now(&self, subject: &str, message: &str) {
        self.print_at(
            self.clock.now_ms(),
            &format!("{subject:<9} {:<9} {message}", ""),
        );
    }

    /// Prints a preformatted line for an event at `at_ms`, which may be in the past.
    pub fn print_at(&self, at_ms: u64, line: &str) {
        if self.quiet {
            return;
        }
        let elapsed_s = (at_ms as i64 - self.from_ms as i64) as f64 / 1_000.0;
        print_detail(&format!("  {elapsed_s:>+8.2} s  {line}"));
    }
}

/// Prints a line in both modes. It replaces the progress line.
pub fn print_line(line: &str) {
    show_progress("");
    write(&format!("{line}\n"));
}

/// Prints a line, except in compact mode.
pub fn print_detail(line: &str) {
    if !is_compact() {
        print_line(line);
    }
}

/// Prints a line only in compact mode.
pub fn print_summary(line: &str) {
    if is_compact() {
        print_line(line);
    }
}

/// Redraws the progress line. A narrow terminal cuts it off, because a wrapped line would scroll.
pub fn show_progress(line: &str) {
    if has_progress_line() {
        write(&format!("{CLEAR_LINE}{WRAP_OFF}{line}{WRAP_ON}"));
    }
}

/// Ignores write errors, so that a closed pipe does not abort an update.
fn write(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes());
    let _ = out.flush();
}
