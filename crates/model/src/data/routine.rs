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
