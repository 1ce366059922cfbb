//! Chooses the binary that the built-in supervisor starts after a crash or a reboot.
//!
//! An automatic start has no data checks. If the installed file was replaced by hand, the new binary
//! may be unable to read the data. The supervisor therefore starts the installed file only if the daemon
//! permits that binary, or the supervisor itself started it last. Otherwise, or if the file is missing, the
//! supervisor falls back to its saved copy of the binary that last opened the data.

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
/// - `installed` is the digest of the file at the install path, or `None` if that file cannot be read.
/// - `is_locked` means that the daemon has set the start lock, because it is copying or restoring the
///   data.
/// - `allowed` lists the binaries that the daemon permits. Its first entry is the binary that ran most
///   recently.
/// - `last_started` is the supervisor's own record of the binary that it started last. That record
///   survives a reset of the daemon's state. It is `None` for a database that was started by hand.
pub fn choose(
    installed: Option<Digest>,
    is_locked: bool,
    allowed: &[Digest],
    last_started: Option<Digest>,
) -> Choice {
    if installed.is_some_and(|it| allowed.contains(&it) || last_started == Some(it)) {
        return Choice::Installed;
    }
    // The start lock removes the installed file's execute permission, so `Installed` is safe even under the
    // lock: that start just fails. A saved binary is still executable, and could start on partly restored
    // data.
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
