//! I20: after any member has acknowledged a cache invalidation, no member serves a value from
//! before that key's minimum cache epoch.

use crate::tape::{Line, Tape};

pub fn check(tape: &Tape) -> Vec<String> {
    let stale = tape.lines.iter().filter_map(|line| {
        let Line::Served {
            asked_us,
            member,
            key,
            epoch,
        } = line
        else {
            return None;
        };
        let floor = floor(tape, key, *asked_us);
        (*epoch < floor).then(|| format!("{member} served {key} of epoch {epoch}, below {floor}"))
    });
    stale.collect()
}

/// Returns the highest epoch at which the key had been invalidated by `asked_us`.
fn floor(tape: &Tape, of: &str, asked_us: u64) -> u64 {
    let floors = tape.lines.iter().filter_map(|line| match line {
        Line::Floor { at_us, key, epoch } if key == of && *at_us <= asked_us => Some(*epoch),
        _ => None,
    });
    floors.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::fabricated::good;
    use super::*;

    #[test]
    fn an_old_value_is_found_only_when_it_was_asked_for_after_its_invalidation() {
        let served = |asked_us, key: &str, epoch| {
            let mut tape = good();
            tape.lines.push(Line::Floor {
                at_us: 100,
                key: "row".to_owned(),
                epoch: 5,
            });
            let (member, key) = ("n1".to_owned(), key.to_owned());
            tape.lines.push(Line::Served {
                asked_us,
                member,
                key,
                epoch,
            });
            check(&tape).len()
        };
        assert_eq!(served(101, "row", 4), 1);
        assert_eq!(served(99, "row", 4), 0);
        assert_eq!(served(101, "row", 5), 0);
        assert_eq!(served(101, "other", 4), 0);
    }
}
