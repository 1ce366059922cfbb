//! The library API for creating or joining a cluster and for running the daemon inside the calling
//! program, re-exported from `aegis_updates_server`. `command` is the binary's entry point.
//!
//! ```
//! use aegis_updates::config::Config;
//! use aegis_updates::daemon::{Options, init, serve};
//!
//! async fn first_start(config: Config, options: Options) -> Result<(), Box<dyn std::error::Error>> {
//!     let formed = init(&config, None)?;
//!     println!("created cluster {}", formed.identity.cluster);
//!     Ok(serve(config, options).await?)
//! }
//! ```

pub mod command;

pub use aegis_updates_server::bootstrap::{Error as FormError, Formed, init, join};
pub use aegis_updates_server::serve;
pub use aegis_updates_server::{
    DaemonError as Error, DataDirectory, EXIT_CONFIGURATION, EXIT_STORAGE, HostError, Identity,
    ServeOptions as Options, supervisor_settings,
};
