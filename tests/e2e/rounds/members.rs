//! Membership changes during a plan: adding a host, removing a host, and restarting a removed host
//! under its old ID.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_testbed::cluster::end::end_all_below;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::PATIENCE;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::ground::{GUEST, Ground};
use super::play::REST_WITHIN;
use super::strike::answers;

const LAP: Duration = Duration::from_millis(100);
/// How long a removed host runs under its old ID. Several times the longest election timeout.
const UNDER_OLD_ID: Duration = Duration::from_secs(8);
/// The error that a member returns to a non-member.
const REFUSED: &str = "not a member of this cluster; if this host was removed";
/// The exit status of `serve` if its store must not be used.
const STORAGE: &str = "exit status: 70";

/// Joins the extra host, and waits until its daemon responds. The cluster adds it later, when no
/// node holds a slot of the disruption budget.
pub async fn added(ground: &mut Ground) -> Result<(), String> {
    let guest = ground.guest.take().ok_or("nobody was invited")?;
    ground.cluster.hosts.push(guest);
    join(ground, GUEST).await?;
    ground.start(GUEST).await;
    answers(ground, GUEST).await
}

/// Waits until the extra host is a learner, then removes it and kills its processes.
pub async fn leave(ground: &mut Ground) -> Result<(), String> {
    let taken_in = granted(async || {
        let learners = count(ground, "learners").await?;
        let word = format!("{GUEST} was not taken in: {learners} learners");
        (learners == 1).then_some(()).ok_or(word)
    });
    taken_in.await?;
    remove(ground, GUEST).await?;
    ground.kill(GUEST).await;
    let host = ground.cluster.host(GUEST).map_err(|why| why.to_string())?;
    end_all_below(&host.directory);
    ground.cluster.hosts.retain(|host| host.name != GUEST);
    ground.know();
    Ok(())
}

/// Chooses the node to remove. It is never the node being updated or the first host, which holds
/// the CA key. The leader is the last choice; it transfers leadership when it is stopped or
/// removed.
pub fn leaver(ground: &Ground, in_hand: &str, leads: Option<&str>) -> String {
    let names = ground.cluster.names();
    let mut free: Vec<String> = names
        .into_iter()
        .skip(1)
        .filter(|name| name != in_hand)
        .collect();
    free.sort_by_key(|name| Some(name.as_str()) == leads);
    free.swap_remove(0)
}

/// Removes a running member as soon as the cluster allows it, and rejoins it. Returns the time of
/// the removal.
pub async fn removed(ground: &mut Ground, observer: &Observer, name: &str) -> Result<u64, String> {
    remove(ground, name).await?;
    let from_ms = ground.cluster.tools.clock.now_ms();
    anew(ground, observer, name).await?;
    Ok(from_ms)
}

/// Stops and removes a member, checks that it is rejected with its old data directory, and rejoins
/// it.
pub async fn old_id(ground: &mut Ground, observer: &Observer, name: &str) -> Result<(), String> {
    let stopped = ground.cluster.host_mut(name).unwrap().stop().await;
    stopped.map_err(|why| why.to_string())?;
    remove(ground, name).await?;
    let refused = under_old_id(ground, name).await;
    anew(ground, observer, name).await?;
    refused
}

/// Starts a removed member. Checks that it logs the rejection, serves no cluster reads, and changes
/// neither the membership nor the leader.
async fn under_old_id(ground: &mut Ground, name: &str) -> Result<(), String> {
    let log = ground.cluster.host(name).unwrap().daemon_log();
    let said_before = fs::read_to_string(&log).unwrap_or_default().len();
    let mut journal = Journal::new(ground.api().clone());
    journal.read_on().await.map_err(|why| why.to_string())?;
    let begin = journal.records.len();
    let before = members(ground).await?;
    ground.start(name).await;
    sleep(UNDER_OLD_ID).await;
    let after = members(ground).await?;
    if before != after {
        return Err(format!(
            "{name} under its old id: {before:?} became {after:?}"
        ));
    }
    let said = fs::read_to_string(&log).unwrap_or_default();
    let said = said.get(said_before..).unwrap_or_default();
    if !said.contains(REFUSED) {
        return Err(format!("{name} was not told that it is no member"));
    }
    let host = ground.cluster.host_mut(name).unwrap();
    if let Some(ended) = host.ended() {
        return if ended.contains(STORAGE) {
            Ok(())
        } else {
            Err(ended)
        };
    }
    let member = host.ports.api.address();
    let asked = ground.api().at(&member, "GET", "/cluster", None, None);
    if let Ok(answer) = asked.await
        && answer.status.is_success()
    {
        return Err(format!("{name} is no member, and said {}", answer.body));
    }
    granted(async || {
        journal.read_on().await.map_err(|why| why.to_string())?;
        moved_for_nothing(&journal, begin).map_or(Ok(()), Err)
    })
    .await
    .map_err(|why| format!("{name} under its old id: {why}"))
}

/// Describes a term opened since `begin` for any reason other than a leadership transfer before the
/// leader's own update.
fn moved_for_nothing(journal: &Journal, begin: usize) -> Option<String> {
    let since = || journal.records[begin..].iter();
    let opened = since().filter(|record| matches!(record.fact, Fact::TermOpened { .. }));
    opened
        .filter(|opened| {
            let terms = journal.records.iter().map(|record| record.term);
            let before = terms.filter(|term| *term < opened.term).max();
            let led = before.and_then(|term| journal.leader_of(term));
            !since().any(|record| match &record.fact {
                Fact::Granted { node, .. } => record.term == opened.term && Some(node) == led,
                _ => false,
            })
        })
        .map(|opened| format!("term {} was opened for nothing", opened.term))
        .next()
}

/// Kills the host's processes, deletes its data directory, joins it as a new member, and waits
/// until it is a voter.
async fn anew(ground: &mut Ground, observer: &Observer, name: &str) -> Result<(), String> {
    ground.kill(name).await;
    let host = ground.cluster.host(name).unwrap();
    end_all_below(&host.directory);
    let data = host.directory.join("updater");
    fs::remove_dir_all(&data).map_err(|why| format!("{}: {why}", data.display()))?;
    join(ground, name).await?;
    ground.start(name).await;
    answers(ground, name).await?;
    let votes = granted(async || {
        let voters = count(ground, "voters").await?;
        let word = format!("{name} joined anew, and {voters} vote");
        (voters == ground.cluster.hosts.len())
            .then_some(())
            .ok_or(word)
    });
    votes.await?;
    stage::all_healthy(&ground.cluster, observer).await;
    Ok(())
}

async fn join(ground: &Ground, name: &str) -> Result<(), String> {
    let host = ground.cluster.host(name).map_err(|why| why.to_string())?;
    let key = format!("join-{name}-{}", ground.cluster.tools.clock.now_ms());
    let path = "/cluster/join-tokens";
    let token = ground.api().post(path, &json!({}), &key, PATIENCE).await;
    let token = token.map_err(|why| why.to_string())?;
    let secret = token["secret"].as_str().ok_or("no join token was given")?;
    let file = host.directory.join("join-token");
    fs::write(&file, secret).map_err(|why| why.to_string())?;
    let (config, file) = (host.config_path(), file.to_string_lossy());
    let config = config.to_string_lossy();
    let arguments = [
        "cluster",
        "join",
        "--config",
        &config,
        "--join-token-file",
        &file,
    ];
    // The same host may retry with the same token.
    granted(async || {
        let output = host.run(ground.cluster.tools.command(), &arguments).await;
        let output = output.map_err(|why| why.to_string())?;
        let said = String::from_utf8_lossy(&output.stderr);
        output.status.success().then_some(()).ok_or_else(|| {
            let status = output.status;
            format!("{name} does not join: {status}, {said}")
        })
    })
    .await
}

/// Asks another member to remove the node, and retries until that succeeds.
async fn remove(ground: &Ground, name: &str) -> Result<(), String> {
    let mut others = ground.cluster.hosts.iter();
    let other = others.find(|host| host.name != name).unwrap();
    let member = other.ports.api.address();
    let path = format!("/cluster/members/{name}");
    let mut answers = BTreeSet::new();
    let done = granted(async || {
        // An earlier request may have succeeded even though its response was lost.
        if !members(ground).await?.contains(name) {
            return Ok(());
        }
        let asked = ground.api().at(&member, "DELETE", &path, None, None).await;
        let answer = asked.map_err(|why| why.to_string())?;
        let granted = answer.good(&format!("DELETE {path}"));
        granted.map(drop).map_err(|why| {
            answers.insert(why.to_string());
            why.to_string()
        })
    })
    .await;
    answers.iter().for_each(|answer| println!("  {answer}"));
    done
}

async fn members(ground: &Ground) -> Result<BTreeSet<String>, String> {
    let answer = ground.api().get("/cluster/members", PATIENCE).await;
    let answer = answer.map_err(|why| why.to_string())?;
    let members = answer["members"].as_array().into_iter().flatten();
    let names = members.filter_map(|member| member["node"].as_str());
    Ok(names.map(str::to_owned).collect())
}

async fn count(ground: &Ground, role: &str) -> Result<usize, String> {
    let answer = ground.api().get("/cluster", PATIENCE).await;
    let answer = answer.map_err(|why| why.to_string())?;
    Ok(answer[role].as_array().map_or(0, Vec::len))
}

/// Retries until `ask` succeeds, and returns the last error on a timeout. The timeout is that of a
/// whole plan, because a membership change waits for any node that is being updated.
async fn granted(mut ask: impl AsyncFnMut() -> Result<(), String>) -> Result<(), String> {
    let end = Instant::now() + REST_WITHIN;
    loop {
        match ask().await {
            Ok(()) => return Ok(()),
            Err(why) if Instant::now() >= end => return Err(why),
            Err(_) => sleep(LAP).await,
        }
    }
}
