//! Recognizes the findings that a plan's summary adds up or omits.
//!
//! The cluster state stores a finding as text. Whatever is not recognized here is shown in full, so a
//! loss, a risk or a check that did not run is never hidden. The web page's `summary.js` has the same
//! patterns.

/// A host's note that the data has passed its comparison.
pub const CHECKED: &str = "checked after the restart";
/// In `Finding::Forgotten`, if the database has users.
pub const LOGINS: &str = "logins";
/// The start of `Finding::Forgotten`.
pub const FORGETS: &str = "a restart forgets: ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Routine {
    Checked,
    Carried {
        secrets: u64,
    },
    Replayed {
        writes: u64,
    },
    Held {
        seconds: u64,
    },
    /// Only `plan show` lists it.
    Detail,
}

impl Routine {
    pub fn of(note: &str) -> Option<Self> {
        let between = |start: &str, end: &str| note.strip_prefix(start)?.strip_suffix(end);
        let number = |text: &str| text.split(' ').next()?.parse().ok();
        let details = [
            ("the new binary reports version ", ""),
            ("restarting on the old binary took under ", ""),
            ("found ", " to carry across the restart"),
            (
                "the old binary cannot read the ",
                ", so a rollback converts them",
            ),
            ("statements are steady: ", ""),
        ];
        if note == CHECKED {
            Some(Self::Checked)
        } else if let Some(export) = between("carried ", " across the restart") {
            Some(Self::Carried {
                secrets: number(export).unwrap_or(0),
            })
        } else if let Some(count) = between("replicated writes stored and replayed: ", "") {
            Some(Self::Replayed {
                writes: number(count)?,
            })
        } else if let Some(time) = between("clients were held for at most ", " s") {
            Some(Self::Held {
                seconds: number(time)?,
            })
        } else {
            details
                .iter()
                .find_map(|(start, end)| between(start, end))
                .map(|_| Self::Detail)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::evidence::replication::Note;
    use crate::data::values::carry::Export;
    use crate::data::values::reasons::Finding;
    use crate::statements::{Baseline, judge};

    #[test]
    fn only_routine_findings_are_recognized() {
        let export = Export {
            secrets: 4,
            has_settings: true,
        };
        let forgotten = Finding::Forgotten(vec![LOGINS.to_owned()]).to_string();
        assert_eq!(forgotten.strip_prefix(FORGETS), Some(LOGINS));
        for (note, expected) in [
            (
                Finding::Carried(export).to_string(),
                Some(Routine::Carried { secrets: 4 }),
            ),
            (
                Note::Replayed(3).to_string(),
                Some(Routine::Replayed { writes: 3 }),
            ),
            (
                Note::ClientsHeld { seconds: 2 }.to_string(),
                Some(Routine::Held { seconds: 2 }),
            ),
            (
                Finding::WillCarry(export).to_string(),
                Some(Routine::Detail),
            ),
            (
                Finding::RollbackRestart { took_ms: 1 }.to_string(),
                Some(Routine::Detail),
            ),
            (Finding::RollbackWouldLose(Vec::new()).to_string(), None),
            (Finding::RehearsalSkipped.to_string(), None),
            (Note::ClientsRefused.to_string(), None),
            (judge(Baseline::default(), None).to_string(), None),
            (forgotten, None),
        ] {
            assert_eq!(Routine::of(&note), expected, "{note}");
        }
    }
}
