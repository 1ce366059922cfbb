//! A rate limiter with one token bucket per caller. The current time is passed in, so it needs no
//! clock.

use std::collections::BTreeMap;

/// The sustained rate, in requests per second. An operator with several terminals, or a polling
/// script, stays far below it.
pub(crate) const RATE_PER_S: u64 = 50;
/// The number of requests that an idle caller can send at once.
const BURST: u64 = 100;
/// Once there are this many buckets, those that have refilled are dropped.
const BUCKETS_MAX: usize = 1_000;

/// The cost of one request. Buckets count in thousandths of a request to avoid floating point.
const REQUEST_COST: u64 = 1_000;

#[derive(Debug)]
pub struct Limiter {
    rate_per_s: u64,
    burst: u64,
    buckets: BTreeMap<String, Bucket>,
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// The remaining allowance, in thousandths of a request.
    allowance: u64,
    /// When the allowance was last refilled.
    refilled_at_ms: u64,
}

impl Default for Limiter {
    fn default() -> Self {
        Self::new(RATE_PER_S, BURST)
    }
}

impl Limiter {
    pub const fn new(rate_per_s: u64, burst: u64) -> Self {
        Self {
            rate_per_s,
            burst,
            buckets: BTreeMap::new(),
        }
    }

    /// Counts one request. If the caller is over the limit, returns the milliseconds until the next
    /// request is allowed.
    pub(crate) fn take(&mut self, caller: &str, now_ms: u64) -> Result<(), u64> {
        let capacity = self.burst * REQUEST_COST;
        // Requests per second equals thousandths of a request per millisecond.
        let rate = self.rate_per_s.max(1);
        if self.buckets.len() >= BUCKETS_MAX && !self.buckets.contains_key(caller) {
            let is_full = |bucket: &Bucket| {
                bucket.allowance + now_ms.saturating_sub(bucket.refilled_at_ms) * rate >= capacity
            };
            self.buckets.retain(|_, bucket| !is_full(bucket));
        }
        let bucket = self.buckets.entry(caller.to_owned()).or_insert(Bucket {
            allowance: capacity,
            refilled_at_ms: now_ms,
        });
        let refill = now_ms
            .saturating_sub(bucket.refilled_at_ms)
            .saturating_mul(rate);
        bucket.allowance = bucket.allowance.saturating_add(refill).min(capacity);
        bucket.refilled_at_ms = bucket.refilled_at_ms.max(now_ms);
        match bucket.allowance.checked_sub(REQUEST_COST) {
            Some(allowance) => {
                bucket.allowance = allowance;
                Ok(())
            }
            None => Err((REQUEST_COST - bucket.allowance).div_ceil(rate)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Limiter;

    #[test]
    fn limits_burst_and_rate_per_caller() {
        let mut limiter = Limiter::new(50, 100);
        assert!((0..100).all(|_| limiter.take("a", 1_000).is_ok()));
        // At 50 requests per second, the next one is allowed after 20 ms.
        assert_eq!(limiter.take("a", 1_000), Err(20));
        assert_eq!(limiter.take("b", 1_000), Ok(()));
        assert_eq!(limiter.take("a", 1_020), Ok(()));
        assert!(limiter.take("a", 1_020).is_err());
        // One second refills 50 requests.
        let served = (0..200)
            .filter(|_| limiter.take("a", 2_020).is_ok())
            .count();
        assert_eq!(served, 50);
    }

    #[test]
    fn stalled_or_reversed_clock_does_not_refill() {
        let mut limiter = Limiter::new(1, 1);
        assert_eq!(limiter.take("a", 5_000), Ok(()));
        assert!(limiter.take("a", 0).is_err() && limiter.take("a", 5_000).is_err());
        assert_eq!(limiter.take("a", 6_000), Ok(()));
    }
}
