//! The arguments of `node backup` and `node restore`, and the plan of a restore. `daemon::command` in the
//! root crate runs the parts that need the host's files.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_api::derive_request::strategy_json;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_model::base::duration::Millis;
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

/// A restored node's verify deadline grows by this multiple of the time that the archive's check took.
/// Aegis loads the same files again, and may then not respond until its first save has ended.
const VERIFY_FACTOR: u64 = 5;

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

    fn strategy_after(&self, check_time: Duration) -> StrategyArgs {
        let extra = Millis::seconds(check_time.as_secs() * VERIFY_FACTOR);
        self.strategy.clone().with_longer_verification(extra)
    }

    /// Runs the restart that restores `copy` on `node`. `check_time` is how long it took to unpack the copy
    /// and start the binary on it. `description` begins the confirmation prompt. Deletes the copy if no
    /// plan was started.
    pub async fn run_plan(
        &self,
        globals: Globals,
        node: &NodeName,
        copy: &CopyId,
        check_time: Duration,
        description: &str,
    ) -> Result<Exit, Failure> {
        let session = build_session(globals, Target::AnyMember)?;
        let body = CreatePlan {
            nodes: Some(vec![NodeRef::Name(node.to_string())]),
            strategy: Some(strategy_json(&self.strategy_after(check_time))),
            restore_copy: Some(copy.clone()),
            accept_loss: self.accept_loss.clone(),
            ..CreatePlan::new(Kind::Restart)
        };
        let describe = |preview: &Preview| {
            // The cluster estimates a restart on the node's current data, which is empty on a new host.
            let preview = Preview {
                takes_ms: preview.takes_ms + Millis::seconds(check_time.as_secs()).0,
                ..preview.clone()
            };
            Ok(format!("{description}\n{}", describe_preview(&preview)?))
        };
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        restore: RestoreArgs,
    }

    fn verify_deadline(flags: &str, check_seconds: u64) -> Millis {
        let command = format!("restore archive --identity key {flags}");
        let args = TestCli::parse_from(command.split_whitespace()).restore;
        let strategy = strategy_json(&args.strategy_after(Duration::from_secs(check_seconds)));
        serde_json::from_value(strategy["deadlines"]["verify"].clone()).unwrap()
    }

    #[test]
    fn verify_deadline_grows_with_the_check_unless_it_is_set() {
        assert_eq!(verify_deadline("", 0), Millis::seconds(120));
        assert_eq!(verify_deadline("", 100), Millis::seconds(620));
        let explicit = verify_deadline("--verify-deadline 10s", 100);
        assert_eq!(explicit, Millis::seconds(10));
    }
}
