//! Finds, stops and starts the database's process through its process manager.
//!
//! The agent sees only the `ProcessManager` trait. `ExternalManager` implements it for a `service`, and
//! the host crate for its built-in supervisor. The host state machine decides when to stop the database
//! and which binary to start.

// Without `testing`, the items that only it exports are unreachable.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]

mod clients;
mod commands;
mod dependents;
mod environment_file;
mod error;
mod external;
mod failure;
mod hand_back;
mod launch_inputs;
mod manager;
mod other_program;
mod save_risk;
mod service;
mod start_attempt;
mod stop;

// The interface that the agent sees, and its implementation for an external process manager.
pub use self::clients::active_clients;
pub use self::error::Error as ManagerError;
pub use self::external::ExternalManager;
pub use self::failure::{FAILURE_LOG_LINES, FailureReport};
pub use self::manager::{ProcessManager, RunningProcess};
pub use self::save_risk::find_save_risk;
pub use self::stop::{StopMethod, StopSignal};

// Detecting the manager, and running its commands.
pub use self::commands::{INSPECTION_MAX, run as run_manager};
pub use self::service::command::CommandBackend;
pub use self::service::detect::{DetectedManager, detect_manager, is_watched_by_pm2};

// What a service starts, and changes to it.
pub use self::environment_file::{
    Problem as EnvironmentFileProblem, parse as parse_environment_file,
};
pub use self::hand_back::{Step as HandBackStep, UNSUPERVISED_WARNING, run as run_hand_back};
pub use self::launch_inputs::read_start;
pub use self::service::change::{ServiceChange, ServiceNeeds};
pub use self::service::declared::{Declared, Hidden, UnitStart};
pub use self::service::relocation::{Relocation, check_movable};

// What `adopt`, `doctor` and `leave` check and advise for each manager.
pub use self::service::adoption::path_outside_service;
pub use self::service::configured::ConfiguredService;
pub use self::service::diagnosis::{
    ARGUMENT_LOCATIONS, UNSAVED_START_WARNING, check_no_rival_unit,
};
pub use self::service::manual_move::ManualMove;
pub use self::service::owning_units::OwningUnits;

/// PM2's apps, its saved list and ecosystem files.
pub mod pm2 {
    pub use crate::service::pm2::ecosystem::{
        BASELINE_FILE, EcosystemFile, Evaluation, EvaluationError,
        evaluate as evaluate_ecosystem_file,
    };
    pub use crate::service::pm2::edits::Comparison;
    pub use crate::service::pm2::home::default_pm2_home;
    pub use crate::service::pm2::{App, Pm2, Recreation, StoredApp};
}

/// systemd's units, their credentials and drop-ins.
pub mod systemd {
    pub use crate::service::systemd::credentials::{
        DIRECTORY as CREDENTIALS_DIRECTORY, sources as credential_sources,
    };
    pub use crate::service::systemd::{
        SECRETS_UNIT_PREFIX, Sight, Systemd, drop_in_command, systemctl, unit_of,
        words as split_words,
    };
}

/// What only the tests of other crates use.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::external::stop_record::Request as StopRequest;
    pub use crate::service::pm2::migration::was_overwritten;
    pub use crate::service::pm2::program::executable_of;
}
