//! The `restart` command: a rolling restart of the databases on their current release, for example
//! to apply changed settings.

use aegis_updates_api::again::given;
use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_core::base::duration::told;
use aegis_updates_core::base::text::few;
use aegis_updates_core::plans::spec::Kind;
use clap::Args;

use super::roll::{carry_out, pace, problems, with_cautions};
use crate::options::chosen::Chosen;
use crate::options::data_policy::DataArgs;
use crate::options::strategy::StrategyArgs;
use crate::{Done, Session};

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
