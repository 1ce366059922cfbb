//! The `restart` command: a rolling restart of the databases on their current release, for example
//! to apply changed settings.

use aegis_updates_api::derive_request::strategy_json;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::plans::spec::Kind;
use clap::Args;

use super::node_data::describe_copy;
use crate::exit::Failure;
use crate::options::data_policy::DataArgs;
use crate::options::node_selector::NodeSelector;
use crate::options::strategy::StrategyArgs;
use crate::output::wrap::with_warnings;
use crate::plan_flow::forecast::describe_clients;
use crate::plan_flow::prompt::{blockers, describe_duration, describe_pace};
use crate::plan_flow::run::run_plan;
use crate::session::{CommandResult, Session};

#[derive(Debug, Args)]
pub struct RestartArgs {
    #[command(flatten)]
    chosen: NodeSelector,
    #[command(flatten)]
    strategy: StrategyArgs,
    #[command(flatten)]
    data: DataArgs,
    /// Restore the models named by --accept-loss from this copy of the data directory
    ///
    /// Needs exactly one node in --nodes. `node copies NODE` lists the copies. Later changes to
    /// these models are discarded, and the replaced files are kept as a new copy.
    #[arg(long, value_name = "ID", requires_all = ["nodes", "accept_loss"])]
    restore_copy: Option<CopyId>,
    /// Start the plan and exit without waiting for it to finish
    #[arg(long)]
    detach: bool,
}

pub(crate) async fn restart(session: &Session, args: RestartArgs) -> CommandResult {
    let body = CreatePlan {
        strategy: Some(strategy_json(&args.strategy)),
        restore_copy: args.restore_copy,
        ..args.data.apply_to(args.chosen.into_request(Kind::Restart))
    };
    let mut cautions = Vec::new();
    // The server rejects any other number of nodes.
    if let (Some(id), Some([NodeRef::Name(node)])) = (&body.restore_copy, body.nodes.as_deref()) {
        let copy = describe_copy(session, node, id).await?;
        let models = body.accept_loss.join(", ");
        cautions.push(format!(
            "restoring {models} from {copy} discards later changes; the replaced files are kept as a new copy"
        ));
        cautions.extend(login_warning(&body.accept_loss, node.as_str()));
    }
    let describe = |preview: &Preview| Ok(with_warnings(describe_preview(preview)?, &cautions));
    run_plan(session, body, args.detach, describe).await
}

/// Warns that restoring `users` can invalidate the daemon's own login.
fn login_warning(models: &[String], node: &str) -> Option<String> {
    models.iter().any(|model| model == "users").then(|| {
        format!(
            "restoring users also restores their passwords. If the daemon's login has changed since the copy, \
             {node} may not return to service: once it is being verified, put the earlier login in its \
             `database.credentials_file`"
        )
    })
}

/// Describes the restart for the confirmation prompt, or returns the reasons that it cannot start.
pub(crate) fn describe_preview(preview: &Preview) -> Result<String, Failure> {
    blockers(preview, None).check("the databases cannot be restarted now")?;
    let nodes = preview.waves.iter().flatten();
    let names: Vec<&str> = nodes.map(|node| node.node.as_str()).collect();
    let (names, pace, duration) = (
        format_names(&names),
        describe_pace(preview),
        describe_duration(preview),
    );
    let description =
        format!("Restart on the same release, {pace}: {names}; takes about {duration}");
    Ok(with_warnings(
        describe_clients(preview) + &description,
        &preview.cautions,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restore_of_users_warns_about_the_login() {
        let warning = login_warning(&["users".to_owned()], "db2").unwrap();
        assert!(warning.contains("database.credentials_file"));
        assert_eq!(login_warning(&["sql".to_owned()], "db2"), None);
    }
}
