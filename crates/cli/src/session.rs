//! What every command receives and returns.

use aegis_updates_api::client::Client;

use crate::exit::{Exit, Failure};
use crate::globals::Globals;

/// The error of a host command in a binary that was built without the `daemon` feature.
pub(crate) const NEEDS_DAEMON: &str = "this command works on a database host, and this build has no daemon; install the full package there";

/// The API client and the global flags, which every command receives.
pub(crate) struct Session {
    pub client: Client,
    pub globals: Globals,
}

impl Session {
    /// Fails with `message` as a usage error unless `--reason` was given.
    pub(crate) fn require_reason(&self, message: &str) -> Result<(), Failure> {
        match self.globals.reason {
            Some(_) => Ok(()),
            None => Err(Failure::usage(message)),
        }
    }
}

/// The result of a command: its exit code, or an error to print.
pub(crate) type CommandResult = Result<Exit, Failure>;
