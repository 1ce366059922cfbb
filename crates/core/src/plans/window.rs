//! Update windows: weekly periods in UTC, such as `sat,sun 02:00-04:00`. They limit when a plan may
//! update nodes and when automatic updates start. Every `wall_ms` is a Unix time in milliseconds.

use std::fmt;
use std::str::FromStr;

use crate::base::text::{described_as_text, serde_as_text};

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const DAILY: &str = "daily";
const MINUTE_MS: u64 = 60_000;
const MINUTES_PER_DAY: u64 = 24 * 60;
/// The index in `DAYS` of 1 January 1970, a Thursday.
const EPOCH_WEEKDAY: u64 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Window {
    /// The days on which the window opens, starting with Monday.
    days: [bool; 7],
    /// Minutes since midnight. If the end is not after the start, the window ends on the next day.
    start_minute: u64,
    end_minute: u64,
}

impl Window {
    pub fn contains(&self, wall_ms: u64) -> bool {
        self.left_ms(wall_ms).is_some()
    }

    /// Returns the time until the window closes, or `None` if it is closed.
    pub fn left_ms(&self, wall_ms: u64) -> Option<u64> {
        let opened_at = |day: u64| self.opening_ms(day).filter(|start_ms| *start_ms <= wall_ms);
        let today = wall_ms / MINUTE_MS / MINUTES_PER_DAY;
        // A window that spans midnight belongs to the day on which it opens.
        let days = [Some(today), today.checked_sub(1)];
        let ends = days.into_iter().flatten().filter_map(opened_at);
        let ends = ends.map(|start_ms| start_ms.saturating_add(self.length_ms()));
        ends.filter(|end| *end > wall_ms)
            .max()
            .map(|end| end - wall_ms)
    }

    /// Returns the time until the window next opens.
    pub fn begins_in_ms(&self, wall_ms: u64) -> u64 {
        let today = wall_ms / MINUTE_MS / MINUTES_PER_DAY;
        let mut openings = (today..=today + 7).filter_map(|day| self.opening_ms(day));
        let next = openings.find(|start_ms| *start_ms > wall_ms);
        next.map_or(0, |start_ms| start_ms - wall_ms)
    }

    pub fn length_ms(&self) -> u64 {
        let minutes = if self.start_minute < self.end_minute {
            self.end_minute - self.start_minute
        } else {
            MINUTES_PER_DAY + self.end_minute - self.start_minute
        };
        minutes * MINUTE_MS
    }

    /// Returns when the window opens on `day`, counted from the Unix epoch, or `None` if it does
    /// not open that day.
    fn opening_ms(&self, day: u64) -> Option<u64> {
        let weekday = usize::try_from((day + EPOCH_WEEKDAY) % 7).ok()?;
        let opens_that_day = self.days.get(weekday).copied().unwrap_or_default();
        opens_that_day
            .then(|| (day * MINUTES_PER_DAY + self.start_minute).saturating_mul(MINUTE_MS))
    }
}

impl FromStr for Window {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "invalid update window `{text}`: expected days and a UTC time range, such as `daily 02:00-04:00` or `sat,sun 02:00-04:00`"
            )
        };
        let (days, hours) = text.trim().split_once(' ').ok_or_else(invalid)?;
        let (start_text, end_text) = hours.trim().split_once('-').ok_or_else(invalid)?;
        // Parses `daily` or one day's name into a flag for each weekday.
        let parse_day = |day: &str| match day.to_ascii_lowercase().as_str() {
            DAILY => Some([true; 7]),
            day => {
                let day_index = DAYS.iter().position(|name| *name == day)?;
                Some(std::array::from_fn(|index| index == day_index))
            }
        };
        let mut open_days = [false; 7];
        for day in days.split(',') {
            let selected_days = parse_day(day).ok_or_else(invalid)?;
            open_days = std::array::from_fn(|index| open_days[index] || selected_days[index]);
        }
        Ok(Self {
            days: open_days,
            start_minute: minute(start_text).ok_or_else(invalid)?,
            end_minute: minute(end_text).ok_or_else(invalid)?,
        })
    }
}

/// Parses `HH:MM` into minutes since midnight.
fn minute(text: &str) -> Option<u64> {
    let (hour, minute) = text.split_once(':')?;
    let (hour, minute): (u64, u64) = (hour.parse().ok()?, minute.parse().ok()?);
    (hour < 24 && minute < 60).then_some(hour * 60 + minute)
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let day_names = DAYS.iter().zip(self.days).filter(|(_, is_open)| *is_open);
        let day_names: Vec<&str> = day_names.map(|(name, _)| *name).collect();
        let days = match day_names.len() {
            7 => DAILY.to_owned(),
            _ => day_names.join(","),
        };
        let [start, end] = [self.start_minute, self.end_minute]
            .map(|minutes| format!("{:02}:{:02}", minutes / 60, minutes % 60));
        write!(f, "{days} {start}-{end}")
    }
}

serde_as_text!(Window);
described_as_text!(
    Window,
    "^(daily|(mon|tue|wed|thu|fri|sat|sun)(,(mon|tue|wed|thu|fri|sat|sun)){0,3}) [01][0-9]:[0-5][0-9]-[01][0-9]:[0-5][0-9]$",
    "sat,sun 02:00-04:00",
    "An update window: days and a time range in UTC. If the end time is not after the start time, the window ends on the next day."
);

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 21 December 2026, 00:00.
    const MONDAY: u64 = 1_797_811_200_000;
    const HOUR: u64 = 60 * MINUTE_MS;

    #[test]
    fn window_handles_days_hours_and_midnight() {
        // `day` counts from Monday, which is 0. The closure also checks that the text round-trips.
        let inside = |window: &str, day: u64, hour: u64, minute: u64| {
            let window: Window = window.parse().unwrap();
            assert_eq!(window.to_string().parse(), Ok(window.clone()));
            window.contains(MONDAY + ((day * 24 + hour) * 60 + minute) * 60_000)
        };
        assert!(inside("daily 02:00-04:00", 3, 2, 0));
        assert!(!inside("daily 02:00-04:00", 3, 4, 0));
        assert!(inside("sat,SUN 02:00-04:00", 6, 3, 59));
        assert!(!inside("sat,sun 02:00-04:00", 0, 3, 0));
        // A window that spans midnight belongs to the day on which it opens.
        assert!(inside("sun 22:00-02:00", 6, 23, 0));
        assert!(inside("sun 22:00-02:00", 0, 1, 59));
        assert!(!inside("sun 22:00-02:00", 6, 1, 0));
        // Returns the hours until the window closes and until it next opens, at `hour` on Monday.
        let at = |window: &str, hour: u64| {
            let (window, at) = (window.parse::<Window>().unwrap(), MONDAY + hour * HOUR);
            let left = window.left_ms(at).map(|left| left / HOUR);
            (left, window.begins_in_ms(at) / HOUR)
        };
        assert_eq!(at("daily 02:00-04:00", 3), (Some(1), 23));
        assert_eq!(at("daily 02:00-04:00", 4), (None, 22));
        assert_eq!(at("mon 02:00-04:00", 2), (Some(2), 7 * 24));
        assert_eq!(at("sun 22:00-02:00", 1), (Some(1), 6 * 24 + 21));
        assert_eq!(at("daily 00:00-00:00", 5), (Some(19), 19));
        for bad in [
            "",
            "daily",
            "someday 02:00-04:00",
            "mon 2-4",
            "mon 24:00-25:00",
        ] {
            assert!(bad.parse::<Window>().is_err(), "{bad}");
        }
    }
}
