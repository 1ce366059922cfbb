//! Crashes a real daemon at each fail point in turn, restarts it, and checks that it recovers.
//!
//! A fail point is a labelled place in the source at which a build with the `testing` feature can
//! be told to kill itself. `labels` lists each one with the scenario that reaches it, `control`
//! arms them, and the other modules run the scenarios.

mod labels;

pub mod control;

mod bootstrap;
mod log_truncation;
mod rolls;
mod snapshot_install;
