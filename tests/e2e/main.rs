//! Real daemons beside real databases, all processes of their own, looked at from outside. The cluster
//! and the eyes are the demo's; timings too, which are short and printed: election 500 to 1000 ms, a
//! quorum grace of 6 s.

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
