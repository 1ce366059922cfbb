//! A minimal replacement for the `base2histogram` crate, which openraft uses for internal
//! statistics.
//!
//! The original keeps lookup tables for sixteen bucket widths, which cost 26 MB in every process.
//! openraft exposes the statistics only with a feature that is disabled here. This crate provides
//! just the API that openraft uses, with one bucket per power of two.

use std::fmt;
use std::marker::PhantomData;

/// Counts values in buckets by their bit length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; BITS + 1],
    /// The original crate lets users attach data of this type. It is unused here.
    data: PhantomData<T>,
}

const BITS: usize = u64::BITS as usize;

/// Percentiles, each rounded down to a power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A set of named histograms. Unlike the original, it cannot be rendered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AsciiChart<T = ()>(Vec<(String, Histogram<T>)>);

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self {
            counts: [0; BITS + 1],
            data: PhantomData,
        }
    }
}

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    pub fn record_n(&mut self, value: u64, count: u64) {
        let bits = (u64::BITS - value.leading_zeros()) as usize;
        if let Some(bucket) = self.counts.get_mut(bits) {
            *bucket += count;
        }
    }

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.counts.iter().sum(),
            p0_1: self.percentile(1),
            p1: self.percentile(10),
            p5: self.percentile(50),
            p10: self.percentile(100),
            p50: self.percentile(500),
            p90: self.percentile(900),
            p99: self.percentile(990),
            p99_9: self.percentile(999),
        }
    }

    /// Returns the lower bound of the bucket that contains the given quantile, in thousandths.
    fn percentile(&self, permille: u64) -> u64 {
        let samples: u64 = self.counts.iter().sum();
        let rank = (samples * permille).div_ceil(1_000).max(1);
        let mut cumulative = 0;
        let bits = self.counts.iter().position(|count| {
            cumulative += count;
            cumulative >= rank
        });
        match bits {
            None | Some(0) => 0,
            Some(bits) => 1 << (bits - 1),
        }
    }
}

impl<T> Default for AsciiChart<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> AsciiChart<T> {
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn add(mut self, name: &str, histogram: Histogram<T>) -> Self {
        self.0.push((name.to_owned(), histogram));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_round_down_to_a_power_of_two() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats().p50, 0);
        (0..100).for_each(|value| histogram.record(value));
        histogram.record(u64::MAX);
        let stats = histogram.percentile_stats();
        assert_eq!((stats.samples, stats.p1, stats.p50), (101, 1, 32));
        assert_eq!((stats.p90, stats.p99_9), (64, 1 << 63));
    }
}
