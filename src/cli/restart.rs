//! The `restart` command: a rolling restart of the databases on their current release, for example
//! to apply changed settings.

use clap::Args;

use super::chosen::Chosen;
use super::data_policy::DataArgs;
use super::roll::{carry_out, pace, problems, with_cautions};
use super::strategy::StrategyArgs;
use super::{Done, Session};
use crate::api::again::given;
use crate::api::plans::{CreatePlan, Preview};
use crate::base::duration::told;
use crate::base::text::few;
use crate::plans::spec::Kind;

#[derive(Debug, Args)]
pub struct RestartArgs {
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    strategy: StrategyArgs,
    #[command(flatten)]
    data: DataArgs,
    /// Start the plan and exit without waiting for it to finish
    #[arg(long)]
    detach: bool,
}

pub async fn restart(session: &Session, args: RestartArgs) -> Done {
    let body = CreatePlan {
        strategy: Some(given(&args.strategy)),
        ..args.data.apply_to(args.chosen.plan(Kind::Restart))
    };
    carry_out(session, body, args.detach, previewed).await
}

/// Describes the restart for the confirmation prompt, or returns the reasons that it cannot start.
pub fn previewed(preview: &Preview) -> Result<String, String> {
    let red = problems(preview);
    if !red.is_empty() {
        let why = red.join("\n  ");
        return Err(format!("the databases cannot be restarted now\n  {why}"));
    }
    let nodes = preview.waves.iter().flatten();
    let names: Vec<&str> = nodes.map(|node| node.node.as_str()).collect();
    let (names, how, takes) = (few(&names), pace(preview), told(preview.takes_ms));
    let way = format!("Restart with the current settings, {how}: {names}; takes about {takes}");
    Ok(with_cautions(way, &preview.cautions))
}
