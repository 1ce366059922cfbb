//! The clock, the log and the current phase of a round.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Rolling,
    /// The operator runs the script's commands.
    Acting,
    /// The faults heal, and then the operator follows advice.
    Healing,
    Ended,
}

pub struct Timeline {
    phase: Mutex<Phase>,
    started: Instant,
}

impl Timeline {
    pub fn start() -> Self {
        Self {
            phase: Mutex::new(Phase::Rolling),
            started: Instant::now(),
        }
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn log(&self, text: String) {
        let text = text.trim_end().replace('\n', "\n          | ");
        println!("  [{:5.1}] {text}", self.now().as_secs_f32());
    }

    pub fn phase(&self) -> Phase {
        *self.phase.lock().unwrap()
    }

    pub async fn reach_phase(&self, phase: Phase) {
        while self.phase() < phase {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn enter(&self, phase: Phase) {
        *self.phase.lock().unwrap() = phase;
    }
}
