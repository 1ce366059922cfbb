//! How the database is asked to stop: `database.stop_signal` and the `stop` hook.

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

/// The signal on which the database saves its data and exits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopSignal {
    #[default]
    #[serde(rename = "SIGTERM")]
    Terminate,
    #[serde(rename = "SIGINT")]
    Interrupt,
    #[serde(rename = "SIGQUIT")]
    Quit,
}

impl StopSignal {
    pub(crate) fn from_number(number: &str) -> Option<Self> {
        let number: i32 = number.parse().ok()?;
        let all = [Self::Terminate, Self::Interrupt, Self::Quit];
        all.into_iter().find(|it| it.to_signal().as_raw() == number)
    }

    pub const fn to_signal(self) -> Signal {
        match self {
            Self::Terminate => Signal::TERM,
            Self::Interrupt => Signal::INT,
            Self::Quit => Signal::QUIT,
        }
    }
}

/// The configured ways to stop a database under an external process manager. `choose_stop` selects one.
#[derive(Debug, Clone, Default)]
pub struct StopMethod {
    pub signal: StopSignal,
    /// Replaces the signal, unless it is empty. A stop through the process manager uses neither.
    pub command: Vec<String>,
    /// The value of `NODE` for the command.
    pub node: String,
}

impl StopMethod {
    /// Whether a stop through the manager would bypass a configured hook or signal.
    pub(crate) fn is_custom(&self) -> bool {
        !self.command.is_empty() || self.signal != StopSignal::default()
    }
}
