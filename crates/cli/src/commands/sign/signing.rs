//! The flags of every command that signs a repository's metadata.

use std::path::PathBuf;

use aegis_updates_model::base::duration::Millis;
use clap::Args;

#[derive(Debug, Args)]
pub struct Signing {
    /// Release key, which signs releases. Repeatable
    #[arg(long, required = true, value_name = "FILE")]
    pub(super) key: Vec<PathBuf>,
    /// Lifetime of the signatures. Clusters reject the repository once they expire
    #[arg(long, default_value = "365d", value_name = "DURATION")]
    pub(super) lasts: Millis,
}
