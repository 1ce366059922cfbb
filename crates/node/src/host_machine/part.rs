//! The parts (substeps) of a host's work on an intent, such as an update.
//!
//! The work passes through *phases*: `Accepted`, then steps such as `Staging`, `Draining` and `Swapping`,
//! or `Reverting` if it is undone. Each phase has its own enum of parts below. The ledger records the
//! part that runs next, so that the daemon resumes there after a crash.
//!
//! The numbers of the parts are stored in the ledger, and must not change: the daemon may be upgraded in
//! the middle of any phase.
//!
//! To *prepare* a binary is to write it beside the install path, and to *swap* is to rename it onto that
//! path. To *undrain* is to reverse the drain, so that the database can serve clients again.

use serde::{Deserialize, Serialize};

use super::input::Failure;

/// How far the work has come within its current phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The part that runs next.
    pub part: Part,
    /// Failed attempts at that part.
    #[serde(rename = "tries")]
    pub failed_attempts: u32,
    /// The latest failure of that part, until the phase's code has handled it.
    pub failure: Option<Failure>,
}

impl Progress {
    /// Returns the progress before the first attempt at `part`.
    pub(super) fn at(part: impl Into<Part>) -> Self {
        Self {
            part: part.into(),
            failed_attempts: 0,
            failure: None,
        }
    }
}

/// The stored number of a part. The phase, which is stored beside it, determines which enum it belongs
/// to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Part(u8);

impl Part {
    /// The part with which every phase begins.
    pub(super) const FIRST: Self = Self(0);

    pub(super) const fn following(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// Defines enums that convert to and from `Part`. The variant after the semicolon is the last part, and
/// any unknown number converts to it.
macro_rules! parts {
    ($(
        $(#[$doc:meta])*
        $visibility:vis $name:ident { $($part:ident = $number:literal),+; $last:ident = $end:literal }
    )+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(from = "Part", into = "Part")]
        $visibility enum $name {
            $($part = $number,)+
            $last = $end,
        }

        impl From<Part> for $name {
            fn from(part: Part) -> Self {
                match part.0 {
                    $($number => Self::$part,)+
                    _ => Self::$last,
                }
            }
        }

        impl From<$name> for Part {
            fn from(part: $name) -> Self {
                Self(part as u8)
            }
        }
    )+};
}

parts! {
    /// The parts of `Staging`: check the node, download the binary, and try it on a copy of the data.
    pub(super) StagingPart { Preflight = 0, Fetch = 1, Rehearse = 2; Done = 3 }

    /// The parts of `Accepted` and `BackingUp`. `BackUp` saves the old binary for a rollback, and `Prepare`
    /// prepares the new one. If the old binary need not be saved, the host prepares the new one during
    /// `BackUp`.
    pub(super) FilesPart { BackUp = 0, Prepare = 1; Done = 2 }

    /// The parts of `Draining`. `Export` saves the secrets that a stop would erase. It runs only in an
    /// operator's drain, and before the restore of a database backup.
    pub(super) DrainPart { Drain = 0, AwaitClients = 1, Export = 2; Done = 3 }

    /// The parts of `Flushing`.
    pub(super) FlushPart { Flush = 0; Done = 1 }

    /// The parts of `Swapping`: check the prepared binary, and swap it in.
    pub(super) SwapPart { VerifyFile = 0, Rename = 1; Done = 2 }

    /// The parts of `Restarting`. `AskPeers` records when the peers last saw the stopped database, so
    /// that `Rejoining` can tell when they have seen the new process.
    pub(super) RestartPart { Stop = 0, AskPeers = 1, Start = 2; Done = 3 }

    /// The parts of `Rejoining`. `AwaitPeers` waits until the database has rejoined its peers, and
    /// `Settle` gives load balancers time to notice that the node is ready.
    pub(super) RejoinPart { AwaitPeers = 0, Undrain = 1; Settle = 2 }

    /// The parts of `Soaking`, in which the updated node serves and must stay healthy for a while.
    pub(super) SoakPart { Check = 0; Done = 1 }

    /// The parts of `Reverting`. If the work has already swapped in a new binary while the old process
    /// still runs, `Prepare` and `Swap` put the old binary back. `RemovePrepared` deletes a prepared binary
    /// that was never swapped in.
    pub(super) RevertPart { Prepare = 0, Swap = 1, ResumeSupervisor = 2, RemovePrepared = 3, Undrain = 4; Done = 5 }

    /// The parts of a *binary restore*, in which the host returns an unhealthy database to an earlier
    /// binary outside a plan. The swap comes before the stop, because a process manager may restart the
    /// database at once, and must then find the restored binary.
    pub RestorePart { Prepare = 0, Swap = 1, Stop = 2; Start = 3 }

    /// The parts of undoing a binary restore that the host has abandoned. They put back the binary that was
    /// installed before the restore.
    pub UndoPart { Prepare = 0, Swap = 1; Done = 2 }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    fn assert_stored_as<T>(parts: &[(T, u8)])
    where
        T: Copy + Debug + PartialEq + From<Part> + Into<Part>,
    {
        let load = |number: u8| T::from(serde_json::from_str::<Part>(&number.to_string()).unwrap());
        for &(part, number) in parts {
            let stored: Part = part.into();
            assert_eq!(serde_json::to_string(&stored).unwrap(), number.to_string());
            assert_eq!(load(number), part);
        }
        let &(last, end) = parts.last().unwrap();
        for number in end..=u8::MAX {
            assert_eq!(load(number), last);
        }
    }

    #[test]
    fn parts_keep_their_stored_numbers() {
        assert_stored_as(&[
            (StagingPart::Preflight, 0),
            (StagingPart::Fetch, 1),
            (StagingPart::Rehearse, 2),
            (StagingPart::Done, 3),
        ]);
        assert_stored_as(&[
            (FilesPart::BackUp, 0),
            (FilesPart::Prepare, 1),
            (FilesPart::Done, 2),
        ]);
        assert_stored_as(&[
            (DrainPart::Drain, 0),
            (DrainPart::AwaitClients, 1),
            (DrainPart::Export, 2),
            (DrainPart::Done, 3),
        ]);
        assert_stored_as(&[(FlushPart::Flush, 0), (FlushPart::Done, 1)]);
        assert_stored_as(&[
            (SwapPart::VerifyFile, 0),
            (SwapPart::Rename, 1),
            (SwapPart::Done, 2),
        ]);
        assert_stored_as(&[
            (RestartPart::Stop, 0),
            (RestartPart::AskPeers, 1),
            (RestartPart::Start, 2),
            (RestartPart::Done, 3),
        ]);
        assert_stored_as(&[
            (RejoinPart::AwaitPeers, 0),
            (RejoinPart::Undrain, 1),
            (RejoinPart::Settle, 2),
        ]);
        assert_stored_as(&[(SoakPart::Check, 0), (SoakPart::Done, 1)]);
        assert_stored_as(&[
            (RevertPart::Prepare, 0),
            (RevertPart::Swap, 1),
            (RevertPart::ResumeSupervisor, 2),
            (RevertPart::RemovePrepared, 3),
            (RevertPart::Undrain, 4),
            (RevertPart::Done, 5),
        ]);
        assert_stored_as(&[
            (RestorePart::Prepare, 0),
            (RestorePart::Swap, 1),
            (RestorePart::Stop, 2),
            (RestorePart::Start, 3),
        ]);
        assert_stored_as(&[
            (UndoPart::Prepare, 0),
            (UndoPart::Swap, 1),
            (UndoPart::Done, 2),
        ]);
    }
}
