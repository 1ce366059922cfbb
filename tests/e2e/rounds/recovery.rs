//! Restores a healthy cluster after a fault-injection test (a round), as an operator would: by
//! running the commands that `aegis-updates status` suggests.

use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_cluster::advice::wait_reasons::WaitKind;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, WAIT_TIMEOUT};
use tokio::time::{Instant, sleep};

use super::fault_cluster::FaultCluster;
use super::runner::SETTLE_TIMEOUT;

/// More commands than any recovery needs.
const COMMANDS_MAX: usize = 5;
/// Runs the suggested commands. Returns the version that the nodes end up on, or an error that
/// lists the commands tried.
pub async fn follow_suggestions(test_cluster: &FaultCluster) -> Result<String, String> {
    let mut attempted: Vec<String> = Vec::new();
    loop {
        let summary = wait_until_settled(test_cluster).await?;
        if summary.verdict == Verdict::Ok {
            let node = summary.nodes.first();
            let version = node.and_then(|node| node.version.clone());
            return version.ok_or_else(|| "no node reports its version".to_owned());
        }
        // `summary.waits` lists what the cluster is waiting for. Take the first usable command from
        // an entry that needs an operator.
        let operator_waits = summary.waits.iter();
        let mut operator_waits = operator_waits.filter(|wait| wait.kind == WaitKind::NeedsPerson);
        let command = operator_waits.find_map(|wait| {
            let mut help = wait.help.iter();
            // `when` is the condition under which a suggestion applies. Skip those that must run on
            // a particular host ("on n2"), or only if something is lost.
            let applicable =
                help.find(|help| !help.when.starts_with("on ") && !help.when.contains("lost"));
            applicable.map(|help| help.command.clone())
        });
        let Some(command) = command.filter(|_| attempted.len() < COMMANDS_MAX) else {
            return Err(format!(
                "failed to recover from {}; commands tried: {attempted:#?}",
                summary.headline
            ));
        };
        // Run the command on the first host. `skip(1)` drops the program name.
        let mut arguments: Vec<&str> = command.split(' ').skip(1).chain(["--yes"]).collect();
        if arguments.first() == Some(&"roll") {
            arguments.extend(FAST_ROLL_FLAGS);
        }
        let host = test_cluster
            .cluster
            .hosts
            .first()
            .ok_or("there is no host")?;
        let mut cli = test_cluster.cluster.tools.command();
        let socket = host.directory.join("control.sock");
        cli.env("AEGIS_UPDATES_CONTROL_SOCKET", socket);
        let output = host.run(cli, &arguments).await;
        let output = output.map_err(|error| error.to_string())?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let stderr_tail = stderr.lines().rev().take(2).collect::<Vec<_>>().join(" / ");
        println!("  {}: ran {command}: {stderr_tail}", summary.headline);
        attempted.push(format!("{command}: {stderr_tail}"));
    }
}

/// Waits until the cluster is healthy, or has needed attention for so long that it will not recover
/// automatically.
async fn wait_until_settled(test_cluster: &FaultCluster) -> Result<Summary, String> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut unhealthy_since: Option<Instant> = None;
    loop {
        let response = test_cluster.api().get("/summary", WAIT_TIMEOUT).await;
        let parse_summary = |response| {
            serde_json::from_value::<Summary>(response).map_err(|error| error.to_string())
        };
        match response
            .map_err(|error| error.to_string())
            .and_then(parse_summary)
        {
            Ok(summary) if summary.verdict == Verdict::Ok => return Ok(summary),
            Ok(summary) if summary.verdict == Verdict::Attention => {
                let since = *unhealthy_since.get_or_insert_with(Instant::now);
                if since.elapsed() > WAIT_TIMEOUT / 2 {
                    return Ok(summary);
                }
            }
            Ok(_) => unhealthy_since = None,
            Err(message) if Instant::now() >= deadline => return Err(message),
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            return Err("the cluster did not settle in time".to_owned());
        }
        sleep(std::time::Duration::from_millis(300)).await;
    }
}
