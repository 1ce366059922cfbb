//! The `restart` command: a rolling restart of the databases on their current release, for example
//! to apply changed settings.

use aegis_updates_api::derive_request::strategy_json;
use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_core::base::duration::format_duration;
use aegis_updates_core::base::text::format_names;
use aegis_updates_core::plans::spec::Kind;
use clap::Args;

use super::roll::{blocking_reasons, describe_pace, run_plan, with_warnings};
use crate::options::data_policy::DataArgs;
use crate::options::node_selector::NodeSelector;
use crate::options::strategy::StrategyArgs;
use crate::{CommandResult, Session};

#[derive(Debug, Args)]
pub struct RestartArgs {
    #[command(flatten)]
    chosen: NodeSelector,
    #[command(flatten)]
    strategy: StrategyArgs,
    #[command(flatten)]
    data: DataArgs,
    /// Start the plan and exit without waiting for it to finish
    #[arg(long)]
    detach: bool,
}

pub async fn restart(session: &Session, args: RestartArgs) -> CommandResult {
    let body = CreatePlan {
        strategy: Some(strategy_json(&args.strategy)),
        ..args.data.apply_to(args.chosen.into_request(Kind::Restart))
    };
    run_plan(session, body, args.detach, describe_preview).await
}

/// Describes the restart for the confirmation prompt, or returns the reasons that it cannot start.
pub fn describe_preview(preview: &Preview) -> Result<String, String> {
    let blockers = blocking_reasons(preview);
    if !blockers.is_empty() {
        let why = blockers.join("\n  ");
        return Err(format!("the databases cannot be restarted now\n  {why}"));
    }
    let nodes = preview.waves.iter().flatten();
    let names: Vec<&str> = nodes.map(|node| node.node.as_str()).collect();
    let (names, pace, duration) = (
        format_names(&names),
        describe_pace(preview),
        format_duration(preview.takes_ms),
    );
    let description =
        format!("Restart with the current settings, {pace}: {names}; takes about {duration}");
    Ok(with_warnings(description, &preview.cautions))
}
