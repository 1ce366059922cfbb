//! Tries and applies the database's changed settings (R16). See `docs/reference/settings.md`.
//!
//! An operator can edit a unit, an ecosystem file or the configuration at any time, and the edit takes
//! effect at the database's next start. A plan must therefore find such an edit, rehearse it, and know
//! how to undo it.
//!
//! | Step | Module | Work |
//! |---|---|---|
//! | 1 | `next`, `ecosystem` | Read the settings of the next start, and compare them with the running process |
//! | 2 | `staging` | Refuse an edit that the plan must not apply, and record any other as `Staged` |
//! | 3 | `trials` | Start the rehearsal's binaries with those settings |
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

/// Owns `State::settings`, and the baseline of the ecosystem file.
pub struct StartSettings {
    site: Arc<Site>,
    state_file: Arc<StateFile>,
}

impl StartSettings {
    pub(super) const fn new(site: Arc<Site>, state_file: Arc<StateFile>) -> Self {
        Self { site, state_file }
    }
}
