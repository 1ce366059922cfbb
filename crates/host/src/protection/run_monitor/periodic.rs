//! Runs the monitor's two periodic steps: a new count of the database's records, and the comparison of its
//! SQL tables with the peers'.

use std::time::Duration;

use aegis_updates_node::data::follow_up::FollowUp;
use tokio::time::Instant;

use super::attempt::{Attempt, try_preemptible_step};
use super::{PASS_INTERVAL, RETRY_MAX, RunMonitor};

/// The first reading is taken this long after the daemon's start, and later ones every
/// `READING_INTERVAL`.
pub(super) const FIRST_READING_DELAY: Duration = Duration::from_secs(60);
const READING_INTERVAL: Duration = Duration::from_secs(600);
/// The pause after a reading is at least this many times as long as the reading took, which limits the
/// load on a large database.
const READING_PAUSE_FACTOR: u32 = 1_000;
/// How often the row counts of the SQL tables are compared with the peers', to find missed writes. Each
/// comparison sends one request to each peer.
const TABLES_INTERVAL: Duration = Duration::from_secs(60);

impl RunMonitor<'_> {
    /// Takes a new reading if one is due, so that the next exit is judged against recent counts.
    pub(super) async fn refresh_reading(&mut self) {
        if !self.reading_pace.is_due() {
            return;
        }
        let began = Instant::now();
        match try_preemptible_step(self.protector, FollowUp::RefreshReading).await {
            Ok(Attempt::Postponed) => return,
            Ok(Attempt::Done) => {}
            Err(why) => tracing::debug!(%why, "cannot count the idle database"),
        }
        let pause = READING_INTERVAL.max(began.elapsed() * READING_PAUSE_FACTOR);
        self.reading_pace.pause(pause);
    }

    /// Compares the SQL tables with the peers', if that is due.
    pub(super) async fn compare_tables(&mut self) {
        if !self.tables_pace.is_due() {
            return;
        }
        match try_preemptible_step(self.protector, FollowUp::CompareTables).await {
            Ok(Attempt::Postponed) => {}
            Ok(Attempt::Done) => self.tables_pace.pause(TABLES_INTERVAL),
            Err(why) => {
                tracing::debug!(%why, "cannot compare the tables with the peers'");
                self.tables_pace.back_off(PASS_INTERVAL, RETRY_MAX);
            }
        }
    }
}
