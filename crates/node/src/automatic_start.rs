//! Chooses the binary that the built-in supervisor starts after a crash or a reboot.
//!
//! The installed file may have been replaced or deleted by hand. Such a start has no data checks, and
//! another binary may be unable to read the data. The supervisor therefore starts only a binary that it
//! knows, and falls back only to the one that last opened the data.

use aegis_updates_model::base::digest::Digest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// Start the file at the install path.
    Installed,
    /// Start the host's saved copy of this binary. If there is none, start nothing.
    Saved(Digest),
    /// Start nothing.
    Wait,
}

/// Chooses the binary to start.
///
/// - `installed` is the digest of the file at the install path, if that can be read.
/// - `is_locked`: the daemon has blocked starts, because it is copying or restoring the data.
/// - `allowed` are the binaries that the daemon lets start, with the one that last ran first.
/// - `last_started` is the supervisor's own record, which survives a reset of the daemon's state. It is
///   `None` for a database that was started by hand.
pub fn choose(
    installed: Option<Digest>,
    is_locked: bool,
    allowed: &[Digest],
    last_started: Option<Digest>,
) -> Choice {
    if installed.is_some_and(|it| allowed.contains(&it) || last_started == Some(it)) {
        return Choice::Installed;
    }
    // The lock guards the install path. A saved copy would bypass it, and start on partly restored files.
    if is_locked {
        return Choice::Wait;
    }
    let last_on_data = last_started.or(allowed.first().copied());
    last_on_data.map_or(Choice::Wait, Choice::Saved)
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
