//! The faults that a dry run can inject.

/// The fault to inject. A fault in a step affects the first node that reaches that step.
/// `description` explains each variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Nothing,
    NotFetched,
    NotBackedUp,
    NotDrained,
    NotFlushed,
    NotSwapped,
    NeverStops,
    NeverStarts,
    NeverHealthy,
    NeverRejoins,
    DiesLater,
    LastNeverHealthy,
    HostLost,
    LeaderLost,
    QuorumLost,
}

impl Fault {
    pub const ALL: [Self; 15] = [
        Self::Nothing,
        Self::NotFetched,
        Self::NotBackedUp,
        Self::NotDrained,
        Self::NotFlushed,
        Self::NotSwapped,
        Self::NeverStops,
        Self::NeverStarts,
        Self::NeverHealthy,
        Self::NeverRejoins,
        Self::DiesLater,
        Self::LastNeverHealthy,
        Self::HostLost,
        Self::LeaderLost,
        Self::QuorumLost,
    ];

    /// Describes the fault as a clause that follows "if".
    pub const fn description(self) -> &'static str {
        match self {
            Self::Nothing => "nothing fails",
            Self::NotFetched => "a host cannot fetch the release",
            Self::NotBackedUp => "no disk space for the old binary",
            Self::NotDrained => "the first node cannot be drained",
            Self::NotFlushed => "the first node cannot flush its data",
            Self::NotSwapped => "the binary cannot be replaced",
            Self::NeverStops => "the old process does not stop",
            Self::NeverStarts => "the new process does not start",
            Self::NeverHealthy => "the first node is never healthy",
            Self::NeverRejoins => "the first node never rejoins its peers",
            Self::DiesLater => "the first node becomes unhealthy later",
            Self::LastNeverHealthy => "only the last node is never healthy",
            Self::HostLost => "a host is lost during its restart",
            Self::LeaderLost => "the leader is lost",
            Self::QuorumLost => "quorum is lost for 1 min",
        }
    }
}
