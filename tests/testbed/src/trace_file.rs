//! Writes and reads trace files, which hold the recorded events of a test run as JSON Lines: a
//! header, then one event per line. Parse errors include the line number.

use std::fs;
use std::io::Write;
use std::path::Path;

use super::error::Error;
use crate::trace::{FORMAT, Header, Trace};

impl Trace {
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        let mut text = Vec::new();
        let mut write_line = |value: serde_json::Result<String>| match value {
            Ok(value) => writeln!(text, "{value}").map_err(Error::io("write", path.display())),
            Err(error) => Err(Error(format!("failed to serialize the trace: {error}"))),
        };
        write_line(serde_json::to_string(&self.header))?;
        for event in &self.events {
            write_line(serde_json::to_string(event))?;
        }
        fs::write(path, text).map_err(Error::io("write", path.display()))
    }

    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = fs::read_to_string(path).map_err(Error::io("read", path.display()))?;
        let mut lines = text.lines().enumerate();
        let malformed = |number: usize, error: serde_json::Error| {
            Error(format!("{}:{}: {error}", path.display(), number + 1))
        };
        let (_, first) = lines
            .next()
            .ok_or_else(|| Error(format!("{} is empty", path.display())))?;
        let header: Header = serde_json::from_str(first).map_err(|error| malformed(0, error))?;
        if header.format != FORMAT {
            return Err(Error(format!(
                "{} has trace format {}, but this build reads format {FORMAT}",
                path.display(),
                header.format
            )));
        }
        let lines = lines
            .map(|(number, line)| {
                serde_json::from_str(line).map_err(|error| malformed(number, error))
            })
            .collect::<Result<_, _>>()?;
        Ok(Self {
            header,
            events: lines,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures;
    use crate::rules::fixtures::fact;

    #[test]
    fn trace_round_trips_through_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tape");
        let mut trace = fixtures::valid_trace();
        trace.events.push(fact(
            1,
            1,
            aegis_updates_cluster::journal::fact::Fact::MembershipClosed { done: true },
        ));
        trace.write(&path).unwrap();
        assert_eq!(Trace::read(&path).unwrap(), trace);
        fs::write(&path, "{}\n").unwrap();
        assert!(Trace::read(&path).is_err());
    }
}
