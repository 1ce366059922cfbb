//! Rehearses and applies changes to the database's *settings*: its arguments and environment
//! variables. See `docs/reference/settings.md`.
//!
//! An operator can change them at any time, in a systemd unit, in PM2's *ecosystem file* or in the
//! daemon's configuration. Such an *edit* does not affect the running process, so a plan's restart
//! may be the first start that uses it. The plan must therefore find the edit, try it on a copy of
//! the data (the *rehearsal*), and know how to undo it. A failure that the edit may have caused is
//! not blamed on the release.
//!
//! | Step | Module | Work |
//! |---|---|---|
//! | 1 | `next`, `ecosystem` | Read the settings of the next start, and compare them with the running process |
//! | 2 | `staging` | Refuse an edit that the plan must not apply, and store any other as `Staged` |
//! | 3 | `trials` | Start the database with the edited settings on a copy of the data |
//! | 4 | `restart` | Apply the edit at the restart, or undo it in a rollback |
//!
//! `messages` has the notes and refusals of all steps.

mod ecosystem;
mod messages;
mod next;
mod restart;
mod staged;
mod staging;
mod trials;

use std::sync::Arc;

pub(crate) use self::next::{NextStart, Source};
pub(super) use self::staged::Staged;
use super::site::Site;
use super::state_file::StateFile;

/// Rehearses and applies the edits of one node's settings. It stores the edit that step 2 has accepted in
/// the host's state file (`State::settings`). It also keeps a copy of PM2's ecosystem file, and finds edits
/// by comparing the current file with that copy.
pub struct StartSettings {
    site: Arc<Site>,
    state_file: Arc<StateFile>,
}

impl StartSettings {
    pub(super) const fn new(site: Arc<Site>, state_file: Arc<StateFile>) -> Self {
        Self { site, state_file }
    }
}
