//! The demo's progress output: one line per event, with the time since the scenario started.

use std::io::Write;

use super::clock::Clock;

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
        print_line(&format!("  {elapsed_s:>+8.2} s  {line}"));
    }
}

/// Prints and flushes one line. Write errors are ignored so that a closed pipe does not abort an
/// update.
pub fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}");
    let _ = out.flush();
}
