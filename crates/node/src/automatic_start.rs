//! Chooses the binary that the built-in supervisor starts after a crash or a reboot.
//!
//! Such a start has no data checks. It therefore never falls back to a binary other than the one
//! that last opened the data, which an older one may not be able to read (R15).

use aegis_updates_model::base::digest::Digest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Installed,
    /// The saved copy of this binary. Without one, the start is held.
    Saved(Digest),
    Wait,
}

/// `allowed` comes from `Ledger::startable_binaries`. `last_started` is the supervisor's own record,
/// which survives a reset of the ledger. It is `None` for a database that was started by hand.
pub fn choose(
    installed: Option<Digest>,
    is_locked: bool,
    allowed: &[Digest],
    last_started: Option<Digest>,
) -> Choice {
    if installed.is_some_and(|it| allowed.contains(&it) || last_started == Some(it)) {
        return Choice::Installed;
    }
    // Under the start lock, the files may be partly restored.
    let opener = last_started.or(allowed.first().copied());
    opener
        .filter(|_| !is_locked)
        .map_or(Choice::Wait, Choice::Saved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallback_is_the_binary_that_opened_the_data() {
        use Choice::{Installed, Saved, Wait};
        let [old, new, other] = [1, 2, 3].map(|it| Digest::of(&[it]));
        for (case, installed, is_locked, allowed, last, expected) in [
            (
                "swapped",
                Some(new),
                false,
                vec![old, new],
                Some(old),
                Installed,
            ),
            (
                "rejoined",
                Some(new),
                false,
                vec![old],
                Some(new),
                Installed,
            ),
            (
                "replaced",
                Some(other),
                false,
                vec![old, new],
                Some(new),
                Saved(new),
            ),
            (
                "deleted",
                None,
                false,
                vec![old, new],
                Some(new),
                Saved(new),
            ),
            ("adopted", Some(other), false, vec![old], None, Saved(old)),
            ("restoring", Some(old), true, vec![new], Some(new), Wait),
        ] {
            assert_eq!(
                choose(installed, is_locked, &allowed, last),
                expected,
                "{case}"
            );
        }
    }
}
