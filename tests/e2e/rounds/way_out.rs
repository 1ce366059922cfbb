//! Recovers the cluster after a failed round by running the commands that `status` suggests, until
//! the cluster is healthy.

use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_core::decision::waiting::WaitKind;
use aegis_updates_testbed::stage::{HASTE, PATIENCE};
use tokio::time::{Instant, sleep};

use super::ground::Ground;
use super::play::REST_WITHIN;

/// More commands than any recovery needs.
const TYPED_MAX: usize = 5;
/// Returns the version that the nodes end up on, or an error that lists the commands tried.
pub async fn walk(ground: &Ground) -> Result<String, String> {
    let mut typed: Vec<String> = Vec::new();
    loop {
        let summary = at_rest(ground).await?;
        if summary.verdict == Verdict::Ok {
            let node = summary.nodes.first();
            let version = node.and_then(|node| node.version.clone());
            return version.ok_or_else(|| "no node says its version".to_owned());
        }
        let pressing = summary.waits.iter();
        let mut pressing = pressing.filter(|wait| wait.kind == WaitKind::NeedsPerson);
        let command = pressing.find_map(|wait| {
            let mut help = wait.help.iter();
            let here =
                help.find(|help| !help.when.starts_with("on ") && !help.when.contains("lost"));
            here.map(|help| help.command.clone())
        });
        let Some(command) = command.filter(|_| typed.len() < TYPED_MAX) else {
            return Err(format!(
                "no way out of {}: typed {typed:#?}",
                summary.headline
            ));
        };
        let mut words: Vec<&str> = command.split(' ').skip(1).chain(["--yes"]).collect();
        if words.first() == Some(&"roll") {
            words.extend(HASTE);
        }
        let host = ground.cluster.hosts.first().ok_or("there is no host")?;
        let mut program = ground.cluster.tools.command();
        let socket = host.directory.join("control.sock");
        program.env("AEGIS_UPDATES_CONTROL_SOCKET", socket);
        let ran = host.run(program, &words).await;
        let ran = ran.map_err(|error| error.to_string())?;
        let said = String::from_utf8_lossy(&ran.stderr).into_owned();
        let last = said.lines().rev().take(2).collect::<Vec<_>>().join(" / ");
        println!("  {}: typed {command}: {last}", summary.headline);
        typed.push(format!("{command}: {last}"));
    }
}

/// Waits until no plan is running and nodes have had time to recover automatically.
async fn at_rest(ground: &Ground) -> Result<Summary, String> {
    let end = Instant::now() + REST_WITHIN;
    let mut ill_since: Option<Instant> = None;
    loop {
        let answer = ground.api().get("/summary", PATIENCE).await;
        let read =
            |answer| serde_json::from_value::<Summary>(answer).map_err(|error| error.to_string());
        match answer.map_err(|error| error.to_string()).and_then(read) {
            Ok(summary) if summary.verdict == Verdict::Ok => return Ok(summary),
            Ok(summary) if summary.verdict == Verdict::Attention => {
                let since = *ill_since.get_or_insert_with(Instant::now);
                if since.elapsed() > PATIENCE / 2 {
                    return Ok(summary);
                }
            }
            Ok(_) => ill_since = None,
            Err(why) if Instant::now() >= end => return Err(why),
            Err(_) => {}
        }
        if Instant::now() >= end {
            return Err("the cluster does not come to rest".to_owned());
        }
        sleep(std::time::Duration::from_millis(300)).await;
    }
}
