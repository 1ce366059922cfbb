//! Quorum arithmetic. `count` is always the number of configured members, including unreachable
//! ones.

/// Returns the smallest number that is more than half of `count`.
pub const fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// Returns how many voters a group should have if `eligible` members could vote: the largest odd
/// number within `limit`. An even number adds a voter that can fail without tolerating more
/// failures.
pub fn voter_target(eligible: usize, limit: usize) -> usize {
    let count = eligible.min(limit);
    if count.is_multiple_of(2) {
        count.saturating_sub(1)
    } else {
        count
    }
}

/// Returns the highest value that a majority of `count` members has reached, or `None` if fewer
/// than a majority reported a value.
pub fn reached_by_majority(reported: impl IntoIterator<Item = u64>, count: usize) -> Option<u64> {
    let mut reported: Vec<u64> = reported.into_iter().collect();
    reported.sort_unstable_by(|a, b| b.cmp(a));
    reported.get(majority(count) - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::{majority, reached_by_majority, voter_target};

    #[test]
    fn voter_target_is_odd_and_within_the_limit() {
        let targets = [0, 1, 2, 3, 4, 5, 6, 7].map(|eligible| voter_target(eligible, 6));
        assert_eq!(targets, [0, 1, 1, 3, 3, 5, 5, 5]);
    }

    #[test]
    fn reached_by_majority_ignores_outliers_and_missing_values() {
        for (reported, count, reached) in [
            (&[7][..], 1, Some(7)),
            (&[7, 90], 2, Some(7)),
            (&[8, 90, 7], 3, Some(8)),
            (&[8, 1, 7], 3, Some(7)),
            (&[90, 7], 3, Some(7)),
            (&[90, 7], 4, None),
            (&[90, 91, 7, 8, 9], 5, Some(9)),
            (&[90], 3, None),
            (&[], 0, None),
        ] {
            assert_eq!(
                reached_by_majority(reported.iter().copied(), count),
                reached
            );
        }
    }

    #[test]
    fn two_majorities_always_intersect() {
        for count in 1..100 {
            assert!(2 * majority(count) > count);
            assert!(2 * (majority(count) - 1) <= count);
        }
    }
}
