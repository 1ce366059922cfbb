//! Durations in milliseconds, and their text forms.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

use super::text::{described_as_text, serde_as_text};

/// A duration in milliseconds. It is parsed, displayed and serialized with a unit, such as `30s`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub u64);

/// A parse error. Holds the first 40 characters of the rejected text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MalformedDuration(pub String);

impl Millis {
    pub const fn seconds(seconds: u64) -> Self {
        Self(seconds * 1000)
    }

    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl FromStr for Millis {
    type Err = MalformedDuration;

    fn from_str(text: &str) -> Result<Self, MalformedDuration> {
        let parsed = parse_single_unit(text).or_else(|| parse_free_form(text));
        parsed
            .map(Self)
            .ok_or_else(|| MalformedDuration(text.chars().take(40).collect()))
    }
}

/// Parses the stored form, whose number can exceed the range of a `Span`.
fn parse_single_unit(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let factor = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// Parses forms such as `1h30m`, `90 min` and `1.5h`. Months and years have no fixed length.
fn parse_free_form(text: &str) -> Option<u64> {
    let span: Span = text.trim().parse().ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    let is_whole = duration.subsec_nanos() % 1_000_000 == 0;
    u64::try_from(duration.as_millis())
        .ok()
        .filter(|_| is_whole)
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0;
        let units = [
            (86_400_000, "d"),
            (3_600_000, "h"),
            (60_000, "m"),
            (1_000, "s"),
        ];
        // Use the largest unit that represents the duration exactly.
        match units
            .iter()
            .find(|(size, _)| ms >= *size && ms.is_multiple_of(*size))
        {
            Some((size, unit)) => write!(f, "{}{unit}", ms / size),
            None => write!(f, "{ms}ms"),
        }
    }
}

/// Formats a duration for messages, using at most two units, such as `4 s` or `1 min 20 s`.
pub fn format_duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let units = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    let Some(largest_unit) = units.iter().position(|(size, _)| seconds >= *size) else {
        return "0 s".to_owned();
    };
    let mut remaining = seconds;
    let mut parts = Vec::new();
    for (size, unit) in units.iter().skip(largest_unit).take(2) {
        let count = remaining / size;
        remaining %= size;
        if count > 0 {
            parts.push(format!("{count} {unit}"));
        }
    }
    parts.join(" ")
}

impl fmt::Display for MalformedDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "`{}` is not a duration; use a number and a unit, such as 500ms, 30s, 5m, 1h30m or 7d",
            self.0
        )
    }
}

impl std::error::Error for MalformedDuration {}

serde_as_text!(Millis);
described_as_text!(
    Millis,
    "^ *[+0-9Pp][0-9A-Za-z.,: ]+$",
    "30s",
    "A duration with its units, such as `30s`, `1h30m` or `90 min`."
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_duration_uses_at_most_two_units() {
        let cases = [
            (400, "0 s"),
            (4_900, "4 s"),
            (80_000, "1 min 20 s"),
            (7_500_000, "2 h 5 min"),
            (3_600_000, "1 h"),
            (90_061_000, "1 d 1 h"),
        ];
        for (ms, text) in cases {
            assert_eq!(format_duration(ms), text);
        }
    }

    #[test]
    fn display_and_parse_round_trip() {
        for ms in [
            0,
            1,
            999,
            1_000,
            1_500,
            30_000,
            60_000,
            90_000,
            3_600_000,
            604_800_000,
        ] {
            assert_eq!(Millis(ms).to_string().parse(), Ok(Millis(ms)));
        }
        for (ms, text) in [(0, "0ms"), (1_500, "1500ms"), (3_600_000, "1h")] {
            assert_eq!(Millis(ms).to_string(), text);
        }
        for bad in [
            "",
            "30",
            "s",
            "-1s",
            "1ns",
            "1 month",
            "1h ago",
            "99999999999999999999d",
        ] {
            assert!(bad.parse::<Millis>().is_err(), "{bad}");
        }
    }
}
