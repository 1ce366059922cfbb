//! The command-line arguments of the demo (`cargo xtask demo`), which runs rolling updates
//! ("rolls") on a local cluster. Its database is the reference node, a small stand-in.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

/// Run rolling updates on a local three-node cluster under load
#[derive(Debug, Clone, Parser)]
#[command(name = "aegis-updates-demo")]
pub struct Options {
    /// Path to the aegis-updates binary, which `cargo xtask demo` builds
    #[arg(long, required_unless_present = "check")]
    pub updater: Option<PathBuf>,
    /// Path to the reference-node binary, which `cargo xtask demo` builds
    #[arg(long, required_unless_present = "check")]
    pub reference_node: Option<PathBuf>,
    /// Run only this scenario [default: all]
    ///
    /// Scenario d runs scenario a first, because it rolls that update back.
    #[arg(long)]
    pub act: Option<ScenarioName>,
    /// Print every event, the duration of every step and the result of every check
    #[arg(long, short)]
    pub verbose: bool,
    /// Keep the directory with the configuration files, logs and data
    #[arg(long)]
    pub keep: bool,
    /// Check the invariants on a recorded trace instead of running the scenarios
    #[arg(long, value_name = "FILE")]
    pub check: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ScenarioName {
    /// Roll a release
    A,
    /// Roll a release that never becomes healthy on the second node
    B,
    /// Kill the leader's daemon during a roll
    C,
    /// Roll back a completed roll
    D,
    /// Lose the quorum during a roll, which rolls the cluster back
    E,
    /// Roll a release that would lose data, which is refused before any restart
    F,
}
