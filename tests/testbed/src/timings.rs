//! Shortened timeouts and intervals, which keep the demo and the tests fast. Production clusters
//! should keep the defaults.

use std::fmt;

use aegis_updates_model::base::duration::Millis;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timings {
    /// The Raft heartbeat interval, followed by the bounds of the election timeout.
    pub heartbeat: Millis,
    pub election_min: Millis,
    pub election_max: Millis,
    /// How long a loss of quorum is tolerated.
    pub quorum_loss_grace: Millis,
    /// The time that a load balancer gets to notice that a node is no longer ready.
    pub drain_grace: Millis,
    /// The time that a load balancer gets to notice that a node is ready again.
    pub ready_settle: Millis,
    /// How long a restarted database may take to become healthy with the new version.
    pub verify: Millis,
    /// How long a restarted database may take to rejoin its peers.
    pub rejoin: Millis,
    /// How long an updated node is monitored before it counts as updated.
    pub soak: Millis,
    /// How long a database may be unhealthy before its update fails.
    pub health_grace: Millis,
    /// How long the demo waits before it restarts a killed daemon.
    pub daemon_down: Millis,
    /// The heartbeat interval between the databases.
    pub database_heartbeat: Millis,
    /// The interval between checks for new releases.
    pub release_poll_interval: Millis,
}

impl Timings {
    pub const DEMO: Self = Self {
        heartbeat: Millis(100),
        election_min: Millis(500),
        election_max: Millis(1_000),
        quorum_loss_grace: Millis(6_000),
        drain_grace: Millis(800),
        ready_settle: Millis(600),
        verify: Millis(8_000),
        rejoin: Millis(20_000),
        soak: Millis(1_000),
        health_grace: Millis(5_000),
        daemon_down: Millis(5_000),
        database_heartbeat: Millis(300),
        release_poll_interval: Millis(500),
    };
}

impl fmt::Display for Timings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            heartbeat,
            election_min,
            election_max,
            quorum_loss_grace,
            drain_grace,
            ready_settle,
            verify,
            rejoin,
            soak,
            health_grace,
            daemon_down,
            database_heartbeat,
            release_poll_interval: _,
        } = self;
        write!(
            f,
            "shortened timings for the demo: heartbeat {heartbeat}, election {election_min} to {election_max}, \
             quorum_loss_grace {quorum_loss_grace}, drain_grace {drain_grace}, ready_settle {ready_settle}, \
             verify {verify}, rejoin {rejoin}, soak {soak}, health_grace {health_grace}; \
             a killed daemon stays down for {daemon_down}; database heartbeat {database_heartbeat}"
        )
    }
}
