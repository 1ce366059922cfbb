//! Tests that `roll` shows the rehearsal's findings first, and asks only if there is a decision.

use std::fs;
use std::process::Stdio;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::prerequisites::require_firewall;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::data_loss::{FAILED, NEEDS_OPERATOR, assert_output, cluster};

const CANCELLED: i32 = 12;
const START: (&str, &str) = ("Continue? [y/N] ", "y\n");
const QUESTION: &str = "Roll anyway? [y/n] ";
const LOSS: &str = "a rollback would lose later changes";

/// Runs the CLI in a pseudo-terminal, and types the keys after each prompt. Asserts the exit code,
/// and returns the output without line breaks.
async fn converse(
    cluster: &Cluster,
    arguments: &[&str],
    dialogue: &[(&str, &str)],
    code: i32,
) -> String {
    let cli = stage::command(cluster, "n1");
    let cli = cli.as_std();
    let line = format!("exec \"$UPDATER\" '{}'", arguments.join("' '"));
    let mut script = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .envs(
            cli.get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .env("UPDATER", cli.get_program())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let (mut keyboard, mut terminal) =
        (script.stdin.take().unwrap(), script.stdout.take().unwrap());
    let mut screen = Vec::new();
    let talk = async {
        for (prompt, keys) in dialogue {
            let start = screen.len();
            while !screen[start..].ends_with(prompt.as_bytes()) {
                screen.push(terminal.read_u8().await.ok()?);
            }
            keyboard.write_all(keys.as_bytes()).await.ok()?;
        }
        terminal.read_to_end(&mut screen).await.ok()?;
        script.wait().await.ok()?.code()
    };
    let exit = tokio::time::timeout(WAIT_TIMEOUT * 2, talk).await;
    let screen = String::from_utf8_lossy(&screen);
    println!("{screen}");
    assert_eq!(exit, Ok(Some(code)));
    screen.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Counts how often the hosts have logged an action.
fn count(cluster: &Cluster, action: &str) -> usize {
    let logs = cluster
        .hosts
        .iter()
        .map(|host| fs::read_to_string(host.daemon_log()).unwrap());
    let field = format!(r#""act":"{action}""#);
    logs.map(|log| log.matches(&field).count()).sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn findings_come_before_the_first_drain() {
    require_firewall();
    let cluster = cluster().await;
    let recipe = Recipe::faulty("1.1.0", "compresses-documents");
    let (release, url) = cluster.publish(&recipe, "1.1.0").await.unwrap();
    let source = ["--url", url.as_str(), "--sha256", release.sha256.as_str()];
    let roll = |arguments: &[&'static str]| {
        [&["roll"][..], arguments, &source[..], &FAST_ROLL_FLAGS[..]].concat()
    };

    let mistyped = run_cli(&cluster, "n1", &roll(&["1.10.0", "--yes", "--nodes", "n2"])).await;
    assert_output(
        &mistyped,
        FAILED,
        &["reports version 1.1.0, but the plan expects 1.10.0"],
    );

    let dialogue = [START, (QUESTION, "\n"), (QUESTION, "n\n")];
    let declined = converse(&cluster, &roll(&["1.1.0"]), &dialogue, CANCELLED).await;
    let (before, _) = declined.split_once(QUESTION).unwrap();
    assert!(before.contains(LOSS));
    assert_eq!(declined.matches(LOSS).count(), 1);
    let routine = [
        "the new binary reports version 1.1.0",
        "restarting on the old binary took under",
    ];
    assert!(!routine.iter().any(|it| declined.contains(it)));
    assert_output(
        &run_cli(&cluster, "n1", &["plan", "show", "p-2"]).await,
        0,
        &routine,
    );

    // Ctrl-C leaves the plan paused, and the same command asks again without another rehearsal.
    let one_node = roll(&["1.1.0", "--nodes", "n2"]);
    converse(
        &cluster,
        &one_node,
        &[START, (QUESTION, "\x03")],
        NEEDS_OPERATOR,
    )
    .await;
    assert_eq!(count(&cluster, "drain"), 0);
    let status = run_cli(&cluster, "n1", &["status"]).await;
    assert_output(
        &status,
        0,
        &["found that a rollback would lose data", "plan resume p-3"],
    );
    let rehearsals = count(&cluster, "rehearse");
    converse(&cluster, &one_node, &[(QUESTION, "y\n")], 0).await;
    assert_eq!(count(&cluster, "rehearse"), rehearsals);
    assert!(rehearsals > 0 && count(&cluster, "drain") > 0);

    // `--yes` skips only the confirmation.
    let scripted = run_cli(&cluster, "n1", &roll(&["1.1.0", "--yes", "--nodes", "n3"])).await;
    let command = "aegis-updates plan resume p-4";
    assert_output(&scripted, NEEDS_OPERATOR, &[LOSS, command]);
    assert!(!String::from_utf8_lossy(&scripted.stderr).contains("draining"));
    let typed = Vec::from_iter(command.split(' ').skip(1));
    assert_output(&run_cli(&cluster, "n1", &typed).await, 0, &["draining"]);

    let again = run_cli(&cluster, "n1", &["roll", "1.1.0", "--yes", "--nodes", "n3"]).await;
    assert_output(&again, 0, &["nothing to do", "--url URL"]);
}
