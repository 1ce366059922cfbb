//! Reads the outline of the time-series file, without decoding any point. The file is the bincode
//! encoding of `aegis_timeseries::persistence::PersistedState`.

use aegis_updates_model::data::reading::Items;
use serde::{Deserialize, Serialize};

pub(crate) const SERIES_FILE: &str = "timeseries/timeseries.bin";
/// Starts a block that an operator has recompressed. 0.2.6 returns none of its points.
pub(super) const RECOMPRESSED: &[u8] = b"NCZL";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outline {
    /// The number of points of any age, by metric.
    pub points: Items,
    pub is_recompressed: bool,
}

impl Outline {
    /// Returns `None` if the file is damaged or has another layout.
    pub(super) fn parse(file: &[u8]) -> Option<Self> {
        let mut input = Input(file.strip_prefix(&1_u32.to_le_bytes())?);
        let mut outline = Self::default();
        for _registered in 0..input.number()? {
            input.metric()?;
        }
        for _series in 0..input.number()? {
            let (_id, metric) = (input.bytes()?, input.metric()?);
            for _tag in 0..input.number()? {
                let (_key, _value) = (input.bytes()?, input.bytes()?);
            }
            let mut points = input.number()?;
            for _point in 0..points {
                let (_time, _value) = (input.bytes()?, input.take(8)?);
            }
            for _block in 0..input.number()? {
                outline.is_recompressed |= input.bytes()?.starts_with(RECOMPRESSED);
                let (_range, count, _checksum) = (input.take(16)?, input.number()?, input.take(4)?);
                points = points.checked_add(count)?;
            }
            let total = outline.points.entry(metric.to_owned()).or_default();
            *total = total.checked_add(points)?;
        }
        Some(outline)
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn number(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?.try_into().ok()?;
        self.take(length)
    }

    /// Returns the metric's name.
    fn metric(&mut self) -> Option<&'a str> {
        let (name, _type) = (self.bytes()?, self.take(4)?);
        for _optional in ["description", "unit"] {
            if self.take(1)? != [0] {
                self.bytes()?;
            }
        }
        std::str::from_utf8(name).ok()
    }
}
