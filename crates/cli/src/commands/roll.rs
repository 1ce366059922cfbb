//! The `roll` command, which starts a rolling update, and `plan continue`, which repeats one. Also
//! dispatches `restart` and `rollback`.

use std::path::PathBuf;

use aegis_updates_api::derive_request::{check_can_continue, strategy_json};
use aegis_updates_api::plans::{CreatePlan, PlanResponse};
use aegis_updates_model::plans::spec::Kind;
use clap::{Args, Subcommand};

use super::restart::{RestartArgs, restart};
use super::rollback::{self, RollbackArgs};
use super::supersede::replace_plan;
use crate::exit::Failure;
use crate::options::data_policy::DataArgs;
use crate::options::node_selector::NodeSelector;
use crate::options::strategy::ReleaseStrategyArgs;
use crate::plan_flow::run::update;
use crate::session::{CommandResult, Session};
use crate::upload;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Roll a release out to the cluster, one node at a time
    ///
    /// Previews the roll, asks for confirmation, creates a plan and follows it to its end. Each
    /// host first rehearses the release on a copy of its Aegis data, and refuses a release that
    /// would lose records. Each node is then drained and restarted on the release, and returns to
    /// service once its health and its data have been checked. A node that fails is rolled back,
    /// unless that would lose data.
    ///
    /// The plan runs in the daemons, so it continues if you close the terminal. Reattach with
    /// `aegis-updates watch`.
    Roll(Box<RollArgs>),
    /// Restart the databases one at a time with their current settings
    ///
    /// Performs a rolling restart with the currently configured arguments and environment. It runs
    /// the same checks as a roll.
    Restart(Box<RestartArgs>),
    /// Roll back an update, returning each node to its previous release
    ///
    /// Asks for confirmation and follows the rollback to its end. A rollback needs no approvals and
    /// ignores holds. If it would lose data, it is refused unless you add --accept-loss.
    Rollback(RollbackArgs),
}

/// The release, nodes and options of a new update plan.
#[derive(Debug, Args)]
pub struct Release {
    /// Version that the new binary reports, such as 1.2.3 or v1.2.3
    version: String,
    /// Download the release from this URL
    ///
    /// By default, uses an earlier upload or plan for this version, or the cluster's release
    /// source.
    #[arg(long)]
    url: Option<String>,
    /// Verify the download against this SHA-256 digest
    ///
    /// Takes a digest or a line of sha256sum output. By default, the digest is read from the
    /// checksum file, such as SHA256SUMS, next to the release.
    #[arg(long, value_name = "DIGEST")]
    sha256: Option<String>,
    /// Upload a local binary or archive as the release
    ///
    /// The file is uploaded to one member, and the other hosts fetch it from there.
    #[arg(long, conflicts_with_all = ["url", "sha256"])]
    file: Option<PathBuf>,
    /// Make a rollback restore each node's whole data directory
    ///
    /// Use this for a release that changes the data format. The data checks copy Aegis's data even
    /// without this option, but a rollback then keeps the writes made since the update. With it, a
    /// rollback restores the copy along with the previous binary, which discards those writes and
    /// needs --accept-loss.
    ///
    /// Each host copies the data directory while its database is stopped, so without reflinks the
    /// node is down for the length of the copy.
    #[arg(long)]
    back_up_data: bool,
    /// Forbid rollback once the first node restarts on this release
    ///
    /// Use this for a release that changes the data permanently. No data is copied for a rollback.
    /// The first restart is the point of no return: after it, `rollback` is refused, and a node
    /// that fails stays down while the plan pauses. To keep the option of rolling back, use
    /// --back-up-data instead.
    #[arg(long, conflicts_with = "back_up_data")]
    irreversible: bool,
    #[command(flatten)]
    chosen: NodeSelector,
    #[command(flatten)]
    strategy: ReleaseStrategyArgs,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Debug, Args)]
pub struct RollArgs {
    #[command(flatten)]
    release: Release,
    /// Cancel the active plan and roll this release instead
    #[arg(long)]
    instead: bool,
    /// Start the plan and exit without waiting for it to finish
    #[arg(long)]
    detach: bool,
}

impl Release {
    /// Converts the arguments to a plan request. Uploads the release first if `--file` was given.
    pub(crate) async fn into_request(self, session: &Session) -> Result<CreatePlan, Failure> {
        let (url, sha256, archive_sha256) = match self.file {
            Some(file) => {
                let uploaded = upload::upload_file(session, file, &self.version).await?;
                (
                    Some(uploaded.url),
                    Some(uploaded.binary_sha256),
                    uploaded.archive_sha256,
                )
            }
            None => (self.url, self.sha256, None),
        };
        Ok(CreatePlan {
            version: Some(self.version),
            binary_url: url,
            sha256,
            archive_sha256,
            back_up_data: self.back_up_data,
            irreversible: self.irreversible,
            strategy: Some(strategy_json(&self.strategy)),
            ..self.data.apply_to(self.chosen.into_request(Kind::Update))
        })
    }
}

pub(crate) async fn run(session: &Session, verbs: Verbs) -> CommandResult {
    match verbs {
        Verbs::Roll(args) => roll(session, *args).await,
        Verbs::Restart(args) => restart(session, *args).await,
        Verbs::Rollback(args) => rollback::run(session, args).await,
    }
}

async fn roll(session: &Session, args: RollArgs) -> CommandResult {
    let body = args.release.into_request(session).await?;
    if args.instead {
        return replace_plan(session, body, args.detach).await;
    }
    update(session, body, args.detach).await
}

/// Runs `plan continue`: repeats an ended update with the same release and options. Nodes that
/// already run the release are not restarted.
pub(crate) async fn continue_plan(session: &Session, id: &str, data: DataArgs) -> CommandResult {
    let PlanResponse { plan, .. } = session.client.plan(id).await?;
    check_can_continue(&plan).map_err(|why| {
        Failure::usage(format!(
            "cannot continue {id}: {why}. To resume a paused plan, run `aegis-updates plan resume {id}`"
        ))
    })?;
    // `false`: do not detach.
    update(session, data.apply_to(CreatePlan::continuing(plan)), false).await
}
