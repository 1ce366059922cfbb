//! The event trace of a simulation run, with one line per event. Every line is hashed, so that
//! tests can check that a seed always produces the same run. The lines themselves are stored only
//! on request.

use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

/// Number of final lines that a failing seed prints. The environment variable `TRACE` overrides it.
const TAIL: u64 = 400;

pub struct Trace {
    hash: Sha256,
    lines: Vec<String>,
    /// Whether to store the lines as well as hash them.
    stores_lines: bool,
    /// A buffer that is reused for each line.
    line: String,
}

impl Trace {
    pub fn new(store_lines: bool) -> Self {
        Self {
            hash: Sha256::new(),
            lines: Vec::new(),
            stores_lines: store_lines,
            line: String::new(),
        }
    }

    pub fn record(&mut self, now_ms: u64, message: std::fmt::Arguments<'_>) {
        self.line.clear();
        // Writing to a string does not fail.
        let _ = write!(self.line, "{now_ms:>8} {message}");
        self.hash.update(self.line.as_bytes());
        self.hash.update(b"\n");
        if self.stores_lines {
            self.lines.push(self.line.clone());
        }
    }

    pub fn digest(&self) -> String {
        hex::encode(self.hash.clone().finalize())
    }

    pub fn tail(&self) -> &[String] {
        let count = crate::variables::env_number("TRACE").unwrap_or(TAIL) as usize;
        &self.lines[self.lines.len().saturating_sub(count)..]
    }
}
