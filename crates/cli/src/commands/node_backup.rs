//! The arguments of `node backup` and `node restore`, and the plan of a restore. `daemon::command` in the
//! root crate runs the parts that need the host's files.

use std::path::PathBuf;

use aegis_updates_api::derive_request::strategy_json;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::plans::spec::Kind;
use clap::Args;

use super::restart::describe_preview;
use crate::endpoint::build_session;
use crate::exit::{Exit, Failure};
use crate::globals::{DEFAULT_CONFIG, Globals};
use crate::local_daemons::Target;
use crate::options::strategy::StrategyArgs;
use crate::plan_flow::run::run_plan;

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// File or directory to write the archive to, or - for stdout
    ///
    /// In a directory, the archive is named NODE-TIME.tar.age. An existing file is replaced only by a
    /// complete archive.
    pub path: PathBuf,
    /// Public key of age to encrypt the archive to. Repeat for several keys
    #[arg(long = "recipient", required = true, value_name = "KEY")]
    pub recipients: Vec<String>,
    /// Path to the daemon's configuration file
    #[arg(long, default_value = DEFAULT_CONFIG, value_name = "FILE")]
    pub config: PathBuf,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Archive written by `node backup`
    pub file: PathBuf,
    /// File with the private key, as written by `age-keygen`
    #[arg(long, value_name = "FILE")]
    pub identity: PathBuf,
    /// Replace the node's records in these models, separated by commas
    ///
    /// Without this option, the command names the models that have records.
    #[arg(long, value_name = "MODEL", value_delimiter = ',')]
    pub accept_loss: Vec<String>,
    #[command(flatten)]
    strategy: StrategyArgs,
    /// Path to the daemon's configuration file
    #[arg(long, default_value = DEFAULT_CONFIG, value_name = "FILE")]
    pub config: PathBuf,
}

impl RestoreArgs {
    pub const fn allows_downtime(&self) -> bool {
        self.strategy.allow_downtime
    }

    /// Runs the restart that restores `copy` on `node`. `description` begins the confirmation prompt.
    /// Deletes the copy if no plan was started.
    pub async fn run_plan(
        &self,
        globals: Globals,
        node: &NodeName,
        copy: &CopyId,
        description: &str,
    ) -> Result<Exit, Failure> {
        let session = build_session(globals, Target::AnyMember)?;
        let body = CreatePlan {
            nodes: Some(vec![NodeRef::Name(node.to_string())]),
            strategy: Some(strategy_json(&self.strategy)),
            restore_copy: Some(copy.clone()),
            accept_loss: self.accept_loss.clone(),
            ..CreatePlan::new(Kind::Restart)
        };
        let describe = |it: &Preview| Ok(format!("{description}\n{}", describe_preview(it)?));
        let result = run_plan(&session, body, false, describe).await;
        if matches!(
            result,
            Err(Failure::NotConfirmed(_) | Failure::CannotStart { .. })
        ) {
            // The copy expires anyway.
            let _ = session.client.delete_data_copy(node.as_str(), copy).await;
        }
        result
    }
}
