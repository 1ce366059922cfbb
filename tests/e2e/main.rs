//! End-to-end tests: real daemons and databases run as separate processes, and an external observer
//! records what they do.
//!
//! The cluster, the observer and the timings come from the testbed crate, which the demo also uses.
//! The timings are short, and each test prints them: elections take 500 to 1000 ms, and the
//! quorum-loss grace period is 6 s. The database is usually the reference node, a small test
//! database whose releases can be built with faults. Releases are served by the origin, a local web
//! server.
//!
//! `stage` has the helpers that most tests share.

mod workshop;

mod roll;

mod browser;
mod builtin_updater;
mod bystanders;

mod callers;
mod rolls;

mod corrected;
mod cutover;
mod data;
mod data_loss;
mod endurance;
mod guarded;
mod hard_fork;
mod in_hand;
mod packed;
mod real_aegis;

mod checked;
mod databases_lost;
mod failed;
mod given_back;
mod left;
mod maintenance;
mod monitored;
mod moved;
mod notified;
mod quorum_loss;
mod restored_member;

mod agreed;
mod signed;
mod snapshots;
mod teams;

mod week;

mod two_builds;

mod expectation;
mod matrix;

mod measure;
mod rounds;

mod namespaces;
