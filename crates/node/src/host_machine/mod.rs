//! The state machine that decides what a database host does next during an update, a rollback or a
//! drain.
//!
//! The entry point is `advance`. It is pure: it uses no clock, disk, network, randomness or async
//! runtime. The host crate's `driver` supplies its inputs and performs the actions that it returns,
//! so tests and the dry run can run the same code against a simulated host. An operation on the host,
//! such as a download or a stop, is an *effect*, and the driver's *executor* runs it.
//!
//! ```text
//! Input                                         Action
//! AppliedState (from the log) -+             +-> Persist                 (to disk)
//! HealthProbe -----------------+ +---------+ +-> Propose, RequestPermit  (to the leader)
//! EffectDone ------------------+>| advance |-+-> Run, Cancel             (to the executor)
//! Tick, Contact, ... ----------+ +----+----+ +-> SetReady, HealthProbe
//!                                     |
//!                     Ledger (durable), Memory (volatile)
//! ```
//!
//! The leader gives each node an *intent*, numbered by an increasing *generation*. The host carries out
//! only the newest intent, its *work*, and ends that work by reporting its result, the *answer*. Before
//! each disruptive step it needs a *permit*, a short lease that the leader grants only if the safety
//! checks still pass. An update or a rollback runs these steps:
//!
//! ```text
//! Accepted
//!    | drain permit
//!    v
//! Draining -> Flushing -> BackingUp -> Swapping ---- failure, revert, no permit,
//!                                         |          or isolation before this point
//!                                         | restart permit            |
//! - - - - - - - - commit point - - - - - -|- - - - - -                v
//!                                         | rename                Reverting
//!                                         v                   (back in rotation)
//! Soaking <- Rejoining <- Verifying <- Restarting                     |
//!    |                                                                |
//!    +---- success, or a failure after the rename ----> Answered <----+
//! ```
//!
//! `Draining` takes the node out of rotation, `Flushing` has the database save its data, and `BackingUp`
//! prepares the files for a rollback. `Swapping` renames the new binary into place. After the restart,
//! `Verifying` waits for a healthy database, `Rejoining` returns the node to rotation, and `Soaking`
//! checks that it stays healthy for a set time. The release is *staged* (downloaded) beforehand, under a
//! separate intent that needs no permit.
//!
//! The rename is the *commit point*. Before it, the host can *revert*: abandon the work and return the
//! node to rotation unchanged. One reason to revert is *isolation*, the loss of contact with the cluster.
//! After the commit point, the host only reports a failure. Undoing the update then takes a rollback, for
//! which the leader issues a new intent.
//!
//! | Modules | Role |
//! |---|---|
//! | `input`, `action` | The interface to the driver |
//! | `ledger`, `memory` | Durable and volatile state |
//! | `new_member` | What the ledger keeps when the host joins the cluster again |
//! | `timing` | When the driver must next probe or wake up |
//! | `context`, `work` | One call of `advance`, and the dispatch to the current step |
//! | `effect_results` | What a finished effect has changed |
//! | `failure` | The class and the message with which work fails |
//! | `intents`, `permits` | When the host takes on new work, and when it may disrupt the database |
//! | `probes`, `external_changes` | Health probes, and the changes by others that they reveal |
//! | `reports`, `state_reports` | The outbox, and reports of the database's state between steps |
//! | `rotation`, `binaries`, `contact` | Client traffic, the binaries on this host, contact with the cluster |
//! | `part` | The substeps of each step, which the ledger stores so that work resumes after a crash |
//! | `accepted`, `staging`, `drain`, `back_up`, `swap`, `restart`, `verify`, `rejoin`, `soak` | The steps, in order |
//! | `revert`, `cleanup` | The return to rotation of abandoned work, and of a node without work |
//! | `export` | The export of secrets before a reboot, or before the restore of a database backup |
//! | `health_streak`, `health_gate`, `exits`, `crash_loop` | Whether a restarted database is slow, unhealthy or crashing |
//! | `runs` | The record of the database's processes, and the crash counts |
//! | `requested_stop` | An operator's stop of the database during a plan |
//! | `isolation`, `fallback`, `restore` | Recovery without a plan, after losing quorum or a failed rollback |
//! | `exit_rollback` | A rollback that is postponed until the process exits, because a stop would lose its data |
//! | `data_checks`, `data_effect`, `data_loss`, `delivery` | The checks that protect client data, and the reporting of their results |
//! | `fence` | How long the firewall makes clients wait, and a rollback's last start without that firewall |
//! | `statements` | Whether clients' statements fail more often on the release |

use aegis_updates_model::base::now::Now;

pub(crate) mod action;
pub(crate) mod input;
pub(crate) mod ledger;
pub(crate) mod memory;
pub(crate) mod part;

mod accepted;
mod back_up;
mod binaries;
mod cleanup;
mod contact;
mod context;
mod crash_loop;
mod data_checks;
mod data_effect;
mod data_loss;
mod delivery;
mod drain;
mod effect_results;
mod exit_rollback;
mod exits;
mod export;
mod external_changes;
mod failure;
mod fallback;
mod fence;
mod health_gate;
mod health_streak;
mod intents;
mod isolation;
mod new_member;
mod permits;
mod probes;
mod rejoin;
mod reports;
mod requested_stop;
mod restart;
mod restore;
mod revert;
mod rotation;
mod runs;
mod soak;
mod staging;
mod state_reports;
mod statements;
mod swap;
mod timing;
mod verify;
mod work;

pub use action::{Action, BinarySource, DataCopy, Effect, LaunchConfig, Restore};
pub use data_effect::{DataEffect, DataOutcome, Protection};
pub use input::{
    Acknowledgement, AppliedState, EffectDone, EffectOutput, Failure, FailureKind, HealthProbe,
    Input, ManagerStatus, Process,
};
pub use ledger::{Ledger, Phase, Work};
pub use memory::Host;
pub use runs::LastExit;

/// Processes one input and returns the actions to perform, in order.
///
/// The caller must follow these rules:
///
/// - Pass `Input::Restarted` first, and only after taking the lock that allows one executor per host.
///   Without that lock, an effect of the previous daemon could still be running.
/// - Sync the ledger before performing any action that follows `Action::Persist`. Otherwise a crash
///   could leave an effect that the ledger does not record.
/// - Pass `AppliedState`, `HealthProbe`, `Contact` and `Tick` periodically. The machine queues
///   nothing, and repeating these inputs is safe.
///
/// At most one `Action::Run` is outstanding at any time, across all calls. This function does not
/// panic, whatever the ledger contains.
pub fn advance(host: &mut Host, input: Input, now: Now) -> Vec<Action> {
    context::run(host, input, now)
}

#[cfg(test)]
mod tests;
