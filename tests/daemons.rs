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

mod support;

#[path = "daemons/stage.rs"]
mod stage;
#[path = "daemons/workshop.rs"]
mod workshop;

#[path = "daemons/roll.rs"]
mod roll;

#[path = "daemons/browser.rs"]
mod browser;
#[path = "daemons/builtin_updater.rs"]
mod builtin_updater;
#[path = "daemons/bystanders.rs"]
mod bystanders;

#[path = "daemons/callers.rs"]
mod callers;
#[path = "daemons/rolls.rs"]
mod rolls;

#[path = "daemons/corrected.rs"]
mod corrected;
#[path = "daemons/cutover/mod.rs"]
mod cutover;
#[path = "daemons/data.rs"]
mod data;
#[path = "daemons/data_loss.rs"]
mod data_loss;
#[path = "daemons/endurance.rs"]
mod endurance;
#[path = "daemons/guarded.rs"]
mod guarded;
#[path = "daemons/hard_fork.rs"]
mod hard_fork;
#[path = "daemons/in_hand.rs"]
mod in_hand;
#[path = "daemons/packed.rs"]
mod packed;
#[path = "daemons/real_aegis/mod.rs"]
mod real_aegis;

#[path = "daemons/checked.rs"]
mod checked;
#[path = "daemons/databases_lost.rs"]
mod databases_lost;
#[path = "daemons/failed.rs"]
mod failed;
#[path = "daemons/given_back.rs"]
mod given_back;
#[path = "daemons/left.rs"]
mod left;
#[path = "daemons/maintenance.rs"]
mod maintenance;
#[path = "daemons/monitored.rs"]
mod monitored;
#[path = "daemons/moved.rs"]
mod moved;
#[path = "daemons/notified.rs"]
mod notified;
#[path = "daemons/quorum_loss.rs"]
mod quorum_loss;
#[path = "daemons/restored_member.rs"]
mod restored_member;

#[path = "daemons/agreed.rs"]
mod agreed;
#[path = "daemons/signed.rs"]
mod signed;
#[path = "daemons/snapshots/mod.rs"]
mod snapshots;
#[path = "daemons/teams.rs"]
mod teams;

#[path = "daemons/library.rs"]
mod library;
#[path = "daemons/week.rs"]
mod week;

#[path = "daemons/two_builds/mod.rs"]
mod two_builds;

#[path = "daemons/expectation.rs"]
mod expectation;
#[path = "daemons/matrix.rs"]
mod matrix;

#[path = "daemons/measure/mod.rs"]
mod measure;
#[path = "daemons/rounds/mod.rs"]
mod rounds;

#[path = "daemons/namespaces/mod.rs"]
mod namespaces;
