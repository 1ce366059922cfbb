//! Unit tests of the host state machine.
//!
//! `harness` models the database, the disk and the Raft log around one host. Every other file tests
//! one feature against it. Time advances only when a test advances it.

mod harness;

mod update;

mod permits;

mod probes;

mod timeouts;

mod restart;

mod claims;
mod crash_loop;

mod verify;

mod revert;

mod crashes;

mod failed_starts;
mod isolation;
mod lost_probes;
mod own_trouble;
mod requested_stop;
mod runs;
mod settings;

mod data_checks;
mod data_loss;

mod drain;
mod evidence;
mod exit_rollback;

mod random_faults;

mod reports;

mod stale_ledger;
mod stored_ledger;
