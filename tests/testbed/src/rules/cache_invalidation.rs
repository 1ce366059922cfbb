//! Checks invariant I20 on a trace: after any member has acknowledged a cache invalidation, no
//! member serves a stale value.
//!
//! Each cached value carries a cache epoch, a counter that only increases. An invalidation sets the
//! minimum epoch that may be served for a key.

use crate::trace::{Trace, TraceEvent};

pub fn check(trace: &Trace) -> Vec<String> {
    let stale = trace.events.iter().filter_map(|event| {
        let TraceEvent::CacheServed {
            requested_us,
            member,
            key,
            epoch,
        } = event
        else {
            return None;
        };
        let min_epoch = min_epoch(trace, key, *requested_us);
        (*epoch < min_epoch)
            .then(|| format!("{member} served {key} of epoch {epoch}, below {min_epoch}"))
    });
    stale.collect()
}

/// Returns the highest epoch at which the key had been invalidated by the time `requested_us`, or 0
/// if it had not been.
fn min_epoch(trace: &Trace, wanted_key: &str, requested_us: u64) -> u64 {
    let epochs = trace.events.iter().filter_map(|event| match event {
        TraceEvent::CacheInvalidated { at_us, key, epoch }
            if key == wanted_key && *at_us <= requested_us =>
        {
            Some(*epoch)
        }
        _ => None,
    });
    epochs.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::valid_trace;

    #[test]
    fn detects_stale_value_only_after_invalidation() {
        let count_violations = |requested_us, key: &str, epoch| {
            let mut trace = valid_trace();
            trace.events.push(TraceEvent::CacheInvalidated {
                at_us: 100,
                key: "row".to_owned(),
                epoch: 5,
            });
            let (member, key) = ("n1".to_owned(), key.to_owned());
            trace.events.push(TraceEvent::CacheServed {
                requested_us,
                member,
                key,
                epoch,
            });
            check(&trace).len()
        };
        assert_eq!(count_violations(101, "row", 4), 1);
        assert_eq!(count_violations(99, "row", 4), 0);
        assert_eq!(count_violations(101, "row", 5), 0);
        assert_eq!(count_violations(101, "other", 4), 0);
    }
}
