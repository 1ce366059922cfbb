//! Finds the harm in a round's history. It uses only what clients and the operator could see.
//!
//! - Consent counts only for the nodes that its plan restarted. A rollback's consent never covers
//!   records from before the roll.
//! - In a round without faults, a failed request is a harm (R17), unless the release had crashed on
//!   that node. The exceptions are a restart that has lasted 7 s, a forgotten login, and one
//!   request per restart that races the closing of its pooled connection.
//! - A report excuses only a loss that a fault or a crash on that node can have caused.
//! - A fault excuses a failed plan only if it was in effect during the command, and can cause the
//!   reported failure.
//! - Replicated rows are compared by value. A killed daemon or listener excuses a difference only
//!   on its node, and until 10 s after the fault. A stall excuses one on any node while it lasts.
//!   Both need a report. No report is required for a stall under 15 s, a stall or crash outside a
//!   plan, or a new login, which ends replication.
//! - Only a stalled database excuses the quarantine of a good release.
//! - If a plan is refused because it would lose data, the round starts the target binary on a copy
//!   of the node's files. Each model that the refusal names must then lack records.

pub mod clients;
mod consent;
mod losses;
mod plans;
mod replicas;
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::History;
use super::script::Script;

/// How long the daemons may take to notice that a fault has ended, or to replace a killed process.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    // Acknowledged writes are gone at the end, with no excuse. The kind names what preceded the loss.
    LostInRequestedRollback,
    LostInAutomaticRollback,
    /// The release damaged data, and a retry or a replacement plan came before the recovery.
    LostAfterRetry,
    LostInUpdate,

    /// A restart lost records that the files never held, and the plan did not ask for consent.
    UnsavedRecordsLost,
    /// The roll left the database without the space to save its records.
    DiskFilled,
    ServedWithMissingData,
    StatusOkWithMissingData,
    /// A node's rows differ from the writes that a peer acknowledged.
    ReplicatedRowsLost,
    /// The same, for writes after the release crashed on that node.
    ReplicatedRowsLostInCrash,
    /// A client's request failed in a round without faults.
    RequestFailed,
    /// A plan was refused for a loss that a restart by hand does not cause.
    NeedlessRefusal,
    /// The operator had to accept a loss that did not happen.
    NeedlessConsent,
    /// A rollback asked to discard intact documents instead of converting them.
    NotConverted,
    /// A plan with a good release failed, and no fault explains that failure.
    GoodPlanFailed,
    GoodReleaseQuarantined,
    /// `status` reported a loss that nothing could have caused.
    FalseAlarm,
    BadReleasePassed,
    /// Following the advice did not lead to a healthy cluster on one version.
    DeadEnd,
}

/// The first example of each kind of harm.
#[derive(Debug, Default)]
pub struct Harms(pub BTreeMap<Harm, String>);

impl Harms {
    fn report(&mut self, harm: Harm, example: String) {
        self.0.entry(harm).or_insert(example);
    }
}

pub fn check(script: &Script, history: &History) -> Harms {
    let mut harms = Harms::default();
    losses::check(script, history, &mut harms);
    replicas::check(script, history, &mut harms);
    clients::check(script, history, &mut harms);
    consent::check(script, history, &mut harms);
    plans::check(script, history, &mut harms);
    harms
}
