//! Checks on conclusions that are drawn from second-hand reports of a database's health.
//!
//! A missing report must not count as an unhealthy database, and a report from before a restart
//! must not count as evidence for the restarted database.

use super::losses::Word;

/// Checks that a leader that fails an updated node as unhealthy has a current report that its
/// database is not serving.
pub fn fell_ill(word: &Word) -> Result<(), String> {
    match word.lost_for_ms {
        Some(_) => Ok(()),
        None => Err(format!(
            "failed as unhealthy without an unhealthy report; last reported healthy {} ms ago",
            word.healthy_ago_ms
        )),
    }
}

/// Checks that a host counts its database as rejoined only if its peers saw the database after it
/// was stopped.
pub fn seen_again(stopped_ms: u64, heard_ms: u64) -> Result<(), String> {
    if heard_ms > stopped_ms {
        return Ok(());
    }
    Err(format!(
        "counted as rejoined, but its peers last saw it {} ms before it was stopped",
        stopped_ms - heard_ms
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_taken_for_sickness_and_an_old_word_taken_for_new_are_caught() {
        let word = |lost_for_ms| Word {
            healthy_ago_ms: 9_000,
            lost_for_ms,
        };
        assert_eq!(fell_ill(&word(Some(9_000))), Ok(()));
        assert!(fell_ill(&word(None)).is_err());
        assert_eq!(seen_again(5_000, 6_000), Ok(()));
        assert!(seen_again(5_000, 4_500).is_err());
    }
}
