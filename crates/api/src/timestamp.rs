//! Converts between Unix milliseconds and RFC 3339 timestamps, and parses points in time that users
//! enter.

use std::fmt;
use std::str::FromStr;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::text::described_as_text;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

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
        // Fill in the omitted time of day, seconds and UTC offset.
        let rest = match text.len() {
            10 => "T00:00:00Z",
            16 => ":00Z",
            19 => "Z",
            _ => "",
        };
        wall_ms(&format!("{text}{rest}"))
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

/// Parses an RFC 3339 timestamp into Unix milliseconds.
pub fn wall_ms(text: &str) -> Option<u64> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok()
}

/// Formats Unix milliseconds as RFC 3339. Returns `None` if the time is out of range, or if it is
/// zero, which marks an entry from before the replicated clock started.
pub fn rfc3339(wall_ms: u64) -> Option<String> {
    if wall_ms == 0 {
        return None;
    }
    let nanoseconds = i128::from(wall_ms) * 1_000_000;
    let at = OffsetDateTime::from_unix_timestamp_nanos(nanoseconds).ok()?;
    at.format(&Rfc3339).ok()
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
    fn moment_parses_durations_and_utc_timestamps() {
        let read = |text: &str| {
            text.parse::<Moment>()
                .map(|moment| moment.wall_ms(10_000_000))
        };
        assert_eq!(read("2h"), Ok(2_800_000));
        let at = Ok(1_795_000_020_000);
        for text in [
            "2026-11-18T11:07",
            "2026-11-18T11:07:00",
            "2026-11-18T11:07:00Z",
            "2026-11-18T12:07:00+01:00",
        ] {
            assert_eq!(read(text), at, "{text}");
        }
        assert_eq!(read("2026-11-18"), read("2026-11-18T00:00"));
        for bad in ["", "yesterday", "2", "03:00", "2026-13-01"] {
            assert!(read(bad).is_err(), "{bad}");
        }
        for text in ["2h", "2026-11-18T11:07:00Z"] {
            assert_eq!(text.parse::<Moment>().unwrap().to_string(), text);
        }
    }
}
