//! Finds, stops and starts the database's process through its process manager.
//!
//! The agent sees only the `ProcessManager` trait. `ExternalManager` implements it for a `service`, and
//! the host crate for its built-in supervisor. The host state machine decides when to stop the database
//! and which binary to start.

mod clients;
mod commands;
mod dependents;
pub mod environment_file;
mod error;
mod external;
pub mod failure;
pub mod hand_back;
pub mod launch_inputs;
mod manager;
mod other_program;
mod save_risk;
pub mod service;
mod start_attempt;
mod stop;

pub use self::clients::active_clients;
pub use self::commands::INSPECTION_MAX;
pub use self::commands::run as run_manager;
pub use self::error::Error;
pub use self::external::ExternalManager;
pub use self::manager::{ProcessManager, RunningProcess};
pub use self::save_risk::find_save_risk;
pub use self::service::change::{ChangeError, ServiceChange, ServiceNeeds};
pub use self::service::command::CommandBackend;
pub use self::service::declared::{Declared, Hidden, UnitStart};
pub use self::service::pm2::{Pm2, pm2_shell_command};
pub use self::service::systemd::Systemd;
pub use self::stop::{StopMethod, StopSignal};
