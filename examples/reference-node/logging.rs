//! Logging to standard error. Unlike `eprintln!`, it does not panic if the pipe is closed, so the
//! database keeps accepting writes after its log reader exits.

use std::io::Write;

pub fn log(line: &str) {
    // There is nowhere to report a failed write.
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}
