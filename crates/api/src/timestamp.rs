//! Converts between Unix milliseconds and RFC 3339 timestamps, and parses points in time that users
//! enter.

use std::fmt;
use std::str::FromStr;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::text::described_as_text;
use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

/// The Unix epoch in UTC. This module uses `DateTime` because `jiff::Timestamp` ends a day before
/// the last date that RFC 3339 allows.
const UNIX_EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);

/// A point in time entered by a user: a duration before now, or an absolute timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Ago(Millis),
    /// Unix milliseconds.
    At(u64),
}

described_as_text!(
    Moment,
    "^([0-9]{1,5}(s|m|min|h|d)|20[0-9]{2}-(0[1-9]|1[0-2])-(0[1-9]|1[0-9]|2[0-8])T([01][0-9]|2[0-3]):[0-5][0-9])$",
    "2026-12-19T03:00",
    "A duration before now, such as 2h, or a timestamp. Timestamps without an offset are UTC."
);

impl Moment {
    pub const fn wall_ms(self, now_wall_ms: u64) -> u64 {
        match self {
            Self::Ago(Millis(ms)) => now_wall_ms.saturating_sub(ms),
            Self::At(wall_ms) => wall_ms,
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(ago) = text.parse() {
            return Ok(Self::Ago(ago));
        }
        wall_ms(text)
            .map(Self::At)
            .ok_or_else(|| {
                "expected a duration before now, such as 2h, or a UTC timestamp, such as 2026-12-19T03:00".to_owned()
            })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ago(ago) => ago.fmt(f),
            Self::At(wall_ms) => f.write_str(&rfc3339(*wall_ms).unwrap_or_default()),
        }
    }
}

/// Parses an RFC 3339 or ISO 8601 timestamp into Unix milliseconds. The time defaults to midnight,
/// and the offset to UTC.
pub fn wall_ms(text: &str) -> Option<u64> {
    let pieces = Pieces::parse(text).ok()?;
    // A time in a named zone, such as `[Europe/Paris]`, must not pass as UTC.
    if pieces.time_zone_annotation().is_some() {
        return None;
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
    let elapsed = local.duration_since(UNIX_EPOCH) - offset.duration_since(Offset::UTC);
    u64::try_from(elapsed.as_millis()).ok()
}

/// Formats Unix milliseconds as RFC 3339. Returns `None` if the time is out of range, or if it is
/// zero, which marks an entry from before the replicated clock started.
pub fn rfc3339(wall_ms: u64) -> Option<String> {
    if wall_ms == 0 {
        return None;
    }
    let elapsed = SignedDuration::from_millis(i64::try_from(wall_ms).ok()?);
    Some(format!("{}Z", UNIX_EPOCH.checked_add(elapsed).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3339_round_trips_milliseconds() {
        let text = rfc3339(1_795_000_000_123);
        assert_eq!(text.as_deref(), Some("2026-11-18T11:06:40.123Z"));
        assert_eq!((rfc3339(u64::MAX), rfc3339(0)), (None, None));
        assert_eq!(text.as_deref().and_then(wall_ms), Some(1_795_000_000_123));
    }

    #[test]
    fn wall_ms_converts_to_utc() {
        for (text, utc) in [
            ("2026-11-18 11:07:00.120z", "2026-11-18T11:07:00.12Z"),
            ("2026-11-18T11:07:00.001999999Z", "2026-11-18T11:07:00.001Z"),
            ("2026-11-18T11:07+01", "2026-11-18T10:07:00Z"),
            ("2016-12-31T18:59:60-05:00", "2016-12-31T23:59:59Z"),
            ("9999-12-31T23:59:59Z", "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(wall_ms(text).and_then(rfc3339).as_deref(), Some(utc));
        }
        for bad in [
            "2026-02-30T11:07:00Z",
            "2026-11-18T24:07:00Z",
            "2026-11-18T11:07:00 01:00",
            "2026-11-18T11:07:00[Europe/Paris]",
            "1795000020",
            "1969-12-31T23:59:59Z",
        ] {
            assert_eq!(wall_ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn moment_parses_durations_and_utc_timestamps() {
        let parse_ms = |text: &str| {
            // Evaluate against a current time of 10,000,000 ms. Two hours are 7,200,000 ms.
            text.parse::<Moment>()
                .map(|moment| moment.wall_ms(10_000_000))
        };
        assert_eq!(parse_ms("2h"), Ok(2_800_000));
        let expected = Ok(1_795_000_020_000);
        for text in [
            "2026-11-18T11:07",
            "2026-11-18T11:07:00",
            "2026-11-18T11:07:00Z",
            "2026-11-18T12:07:00+01:00",
        ] {
            assert_eq!(parse_ms(text), expected, "{text}");
        }
        assert_eq!(parse_ms("2026-11-18"), parse_ms("2026-11-18T00:00"));
        for bad in ["", "yesterday", "2", "03:00", "2026-13-01"] {
            assert!(parse_ms(bad).is_err(), "{bad}");
        }
        for text in ["2h", "2026-11-18T11:07:00Z"] {
            assert_eq!(text.parse::<Moment>().unwrap().to_string(), text);
        }
    }
}
