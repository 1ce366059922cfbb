//! Unit tests of the host state machine.
//!
//! `harness` models the database, the disk and the Raft log around one host. Every other file tests
//! one feature against it. Time advances only when a test advances it.

mod rig;

mod rolls;

mod permits;

mod looks;

mod waits;

mod restart;

mod restless;

mod proof;

mod putting_back;

mod crashes;

mod alone;

mod data;
mod data_checks;

mod drain;

mod storms;

mod reports;

mod put_back_copy;
