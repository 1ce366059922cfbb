//! Parses the summary line that each test suite prints, and formats the results as the table of
//! `cargo xtask suites`.
//!
//! The line has the form `net NAME: runs=N violations=V … faults: kind=n …; covered: …`. `net` is a
//! fixed prefix, and `NAME` is the suite.

/// The result of one suite.
#[derive(Debug, Default, PartialEq)]
pub struct Row {
    name: String,
    runs: Option<u64>,
    violations: Option<u64>,
    /// Fault counts and coverage, as the suite printed them.
    coverage: String,
    /// The minimum coverage for a run of this length, if the suite prints one.
    minimum: Option<String>,
    pub seconds: u64,
    pub failed: bool,
}

impl Row {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Updates the row from one line of the suite's output. Unrecognized lines are ignored.
    pub fn parse_line(&mut self, text: &str) {
        if let Some((_, minimum)) = text.split_once("at least: ") {
            self.minimum = Some(minimum.to_owned());
        }
        let summary = text
            .split_once("net ")
            .and_then(|(_, rest)| rest.split_once(": "));
        let Some((_, summary)) = summary.filter(|(_, summary)| summary.starts_with("runs=")) else {
            return;
        };
        let number = |key: &str| {
            let (_, rest) = summary.split_once(key)?;
            rest.split(|char: char| !char.is_ascii_digit())
                .next()?
                .parse()
                .ok()
        };
        self.runs = number("runs=");
        self.violations = number("violations=");
        let coverage = summary.split_once("faults:").map(|(_, coverage)| coverage);
        self.coverage = coverage.unwrap_or_default().trim().to_owned();
    }
}

pub fn render(rows: &[Row]) -> String {
    let mut text = format!(
        "{:<16} {:>8} {:>10} {:>8}  faults by kind; covered\n",
        "suite", "runs", "violations", "seconds"
    );
    for row in rows {
        let number = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), |it| it.to_string());
        let coverage = if row.failed {
            format!("FAILED {}", row.coverage)
        } else {
            row.coverage.clone()
        };
        text += &format!(
            "{:<16} {:>8} {:>10} {:>8}  {coverage}\n",
            row.name,
            number(row.runs),
            number(row.violations),
            row.seconds
        );
        if let Some(minimum) = &row.minimum {
            text += &format!("{:<16} at least: {minimum}\n", "");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_line_becomes_a_row() {
        let mut row = Row::new("paper");
        row.parse_line("running 1 test");
        row.parse_line(
            "net paper: runs=12 violations=0 seconds=3 faults: kill=4 cut=5 covered: 3/4 edges",
        );
        assert_eq!((row.runs, row.violations), (Some(12), Some(0)));
        row.parse_line("at least: kill=3");
        let text = render(&[row]);
        assert!(text.contains("kill=4 cut=5 covered: 3/4 edges"));
        assert!(text.ends_with(" at least: kill=3\n"));
    }
}
