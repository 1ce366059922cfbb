//! Runs the CLI binary against a real member. Covers token selection, exit codes, closed output
//! pipes and the journal commands.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use aegis_updates_core::access::principal::Role;
use aegis_updates_core::access::token::Permission;
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_core::state_machine::commands::InvalidateCache;
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::in_process::scene::{secret_of, spec, token};
use rustix::process::{Pid, Signal};
use tempfile::TempDir;

/// The exit code and output of a CLI run.
struct Ended {
    status: i32,
    out: String,
    err: String,
}

/// Runs the CLI with its own home directory and a clean environment.
struct Operator {
    home: TempDir,
    endpoint: String,
}

impl Operator {
    fn new(rig: &Rig) -> Self {
        Self {
            home: TempDir::new().unwrap(),
            endpoint: format!("http://{}", rig.api),
        }
    }

    /// Builds the CLI command. Running it blocks, so use `spawn_blocking`.
    fn command(&self, arguments: &[&str], environment: &[(&str, &str)]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_aegis-updates"));
        command
            .args(arguments)
            .env_clear()
            .env("HOME", self.home.path())
            .env("AEGIS_UPDATES_ENDPOINT", &self.endpoint)
            .envs(environment.iter().copied())
            .stdin(Stdio::null());
        command
    }

    async fn run(&self, arguments: &[&str], environment: &[(&str, &str)]) -> Ended {
        let mut command = self.command(arguments, environment);
        let output = tokio::task::spawn_blocking(move || command.output());
        let output = output.await.unwrap().unwrap();
        Ended {
            status: output.status.code().unwrap(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_comes_from_a_file_or_the_environment_and_the_nearer_one_counts() {
    let rig = Rig::of(1).await;
    let operator = Operator::new(&rig);
    let who = ["token", "whoami", "-o", "name"];
    let nobody = operator.run(&who, &[]).await;
    assert_eq!(nobody.status, 4, "{}", nobody.err);
    assert!(nobody.err.contains("AEGIS_UPDATES_TOKEN"), "{}", nobody.err);

    let context = operator.file("context.token", &secret_of(Role::Viewer));
    let contexts = format!(
        "current = \"here\"\n[contexts.here]\nendpoints = []\ntoken_file = \"{context}\"\n"
    );
    operator.file(".config/aegis-updates/cli.toml", &contexts);
    assert_eq!(operator.run(&who, &[]).await.out, "token viewer-1\n");

    let secret = secret_of(Role::Operator);
    let given = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    assert_eq!(operator.run(&who, &given).await.out, "token operator-1\n");
    let empty = [("AEGIS_UPDATES_TOKEN", "")];
    assert_eq!(operator.run(&who, &empty).await.out, "token viewer-1\n");

    let file = operator.file("admin.token", &format!("{}\n", secret_of(Role::Admin)));
    let both = [given[0], ("AEGIS_UPDATES_TOKEN_FILE", file.as_str())];
    assert_eq!(operator.run(&who, &both).await.out, "token admin-1\n");
    let flag = [&who[..], &["--token-file", file.as_str()]].concat();
    assert_eq!(operator.run(&flag, &given).await.out, "token admin-1\n");
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_fail_has_its_own_status_and_says_what_to_do() {
    let rig = Rig::of(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let cases: [(&[&str], i32, &str); 7] = [
        (&["plan", "show", "p-9"], 3, "unknown_plan"),
        (&["plan", "show", "nine"], 2, "malformed_plan_id"),
        (&["plan", "pause", "p-9"], 4, "forbidden"),
        (
            &["plan", "show", "p-9", "--endpoint", "here"],
            2,
            "https://HOST:PORT",
        ),
        (
            &["status", "--endpoint", "unix:/nowhere"],
            5,
            "check that the daemon is running",
        ),
        (&["watch"], 2, "no plan exists yet"),
        (&["cluster", "remove", "node-1"], 3, "--yes"),
    ];
    for (arguments, status, says) in cases {
        let ended = operator.run(arguments, &viewer).await;
        assert_eq!(ended.status, status, "{arguments:?}: {}", ended.err);
        assert!(ended.err.contains(says), "{arguments:?}: {}", ended.err);
        assert_eq!(ended.out, "", "{arguments:?}");
    }
    let whole = operator
        .run(&["cluster", "show", "-o", "json"], &viewer)
        .await;
    assert_eq!(whole.status, 0, "{}", whole.err);
    let whole: serde_json::Value = serde_json::from_str(&whole.out).unwrap();
    assert_eq!(whole["leader"], "node-1");
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_is_left_says_that_the_plan_goes_on() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let late = operator.run(&["watch", "--timeout", "1s"], &viewer).await;
    assert_eq!(late.status, 6, "{}", late.err);
    assert!(
        late.err.contains("the plan is still running"),
        "{}",
        late.err
    );

    // Without a plan ID, `watch` selects the active plan, even if a newer one is pending.
    rig.create(spec(None, Strategy::default())).await;
    let mut command = operator.command(&["watch"], &viewer);
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let left = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        // Past events are printed immediately. Wait for the first, then send Ctrl-C.
        let first = lines.next().unwrap().unwrap();
        let pid = Pid::from_child(&child);
        rustix::process::kill_process(pid, Signal::INT).unwrap();
        let rest: Vec<_> = lines.map(Result::unwrap).collect();
        (child.wait().unwrap(), first, rest.join("\n"))
    });
    let (status, first, rest) = left.await.unwrap();
    assert!(first.contains("plan p-1"), "{first}");
    assert_eq!(status.code(), Some(6), "{rest}");
    assert!(
        rest.contains("detached; the plan is still running"),
        "{rest}"
    );
    assert!(rest.contains("watch p-1"), "{rest}");
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_goes_away_early_is_no_error() {
    let rig = Rig::of(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let cases: [&[&str]; 4] = [
        &["completions", "bash"],
        &["config", "example"],
        &["journal", "list", "-o", "json"],
        &["plan", "show", "p-9"],
    ];
    for arguments in cases {
        for close_errors in [false, true] {
            let mut command = operator.command(arguments, &viewer);
            let ended = tokio::task::spawn_blocking(move || {
                let (reader, writer) = std::io::pipe().unwrap();
                drop(reader);
                command.stdout(writer.try_clone().unwrap());
                if close_errors {
                    command.stderr(writer)
                } else {
                    command.stderr(Stdio::piped())
                };
                let mut child = command.spawn().unwrap();
                drop(command);
                let mut said = String::new();
                if let Some(mut errors) = child.stderr.take() {
                    errors.read_to_string(&mut said).unwrap();
                }
                (child.wait().unwrap(), said)
            });
            let (status, said) = ended.await.unwrap();
            let expected = if arguments[0] == "plan" { 3 } else { 0 };
            assert_eq!(status.code(), Some(expected), "{arguments:?}: {said}");
            assert!(!said.contains("panicked"), "{arguments:?}: {said}");
        }
    }
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_night_newest_first_filtered_and_page_by_page() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let admin = secret_of(Role::Admin);
    let admin = [("AEGIS_UPDATES_TOKEN", admin.as_str())];
    let pause = ["plan", "pause", "p-1", "--yes", "--reason", "db2 is slow"];
    let paused = operator.run(&pause, &admin).await;
    assert_eq!(paused.status, 0, "{}", paused.err);

    let list = async |more: &[&str]| {
        let arguments = [&["journal", "list"], more].concat();
        let ended = operator.run(&arguments, &admin).await;
        assert_eq!(ended.status, 0, "{}", ended.err);
        ended
    };
    let listed = list(&[]).await;
    let lines: Vec<_> = listed.out.lines().collect();
    assert!(lines[0].starts_with("TIME (UTC)"), "{}", listed.out);
    assert!(
        lines[1].contains("  admin-1      plan p-1 paused"),
        "{}",
        listed.out
    );
    assert!(lines[1].contains("db2 is slow"), "{}", listed.out);
    assert!(
        lines[2].contains("  the cluster  plan p-1 started"),
        "{}",
        listed.out
    );
    assert!(
        lines.iter().all(|line| line.chars().count() <= 100),
        "{}",
        listed.out
    );

    let by = list(&["--by", "admin-1", "--since", "1h"]).await;
    assert_eq!(by.out.lines().count(), 2, "{}", by.out);
    let node = list(&["--node", "node-2"]).await;
    assert!(
        node.out.ends_with("node-2 joined the cluster\n"),
        "{}",
        node.out
    );
    let first = list(&["--plan", "p-1", "--limit", "2"]).await;
    assert_eq!(first.out.lines().count(), 3, "{}", first.out);
    // The hint on stderr contains a ready-to-run command for the next page.
    let again = first.err.split('`').nth(1).unwrap();
    let again: Vec<_> = again.split(' ').skip(3).collect();
    let older = list(&again).await;
    assert!(
        older.out.ends_with("plan p-1 created to roll 1.1.0\n"),
        "{}",
        older.out
    );
    assert_eq!((older.out.lines().count(), older.err.as_str()), (2, ""));

    let whole = list(&["--all", "--limit", "1"]).await;
    let words: Vec<_> = whole.out.split_whitespace().collect();
    assert!(
        words.join(" ").contains("reason=db2 is slow"),
        "{}",
        whole.out
    );
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_of_the_journal_shows_what_was_changed_in_it() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let export = operator.run(&["journal", "export"], &viewer).await;
    assert_eq!(export.status, 0, "{}", export.err);
    let records = rig.journal().await.len();
    assert_eq!(export.out.lines().count(), records);

    let verify = async |name: &str, text: &str| {
        let file = operator.file(name, text);
        operator.run(&["journal", "verify", &file], &[]).await
    };
    let whole = verify("whole", &export.out).await;
    assert_eq!(whole.status, 0, "{}", whole.err);
    let chain = rig.state().head.journal.chain.to_string();
    assert!(whole.out.contains(&chain), "{}", whole.out);
    let kept = operator.run(&["journal", "verify"], &viewer).await;
    assert!(
        kept.status == 0 && kept.out.contains(&chain),
        "{}",
        kept.err
    );

    let changed = export.out.replacen("\"operator\"", "\"viewer\"", 1);
    let second = export.out.lines().nth(1).unwrap();
    let missing = export.out.replacen(&format!("{second}\n"), "", 1);
    for (name, text) in [("changed", changed), ("missing", missing)] {
        assert_ne!(text, export.out);
        let ended = verify(name, &text).await;
        assert_eq!(ended.status, 3, "{name}: {}", ended.err);
        assert!(ended.err.contains("was modified"), "{}", ended.err);
    }
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_follows_the_journal_or_the_cache_reads_what_comes() {
    let rig = Rig::of(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let mut numbers = 1..;
    for (noun, expected) in [("journal", "new-"), ("cache", "new-key")] {
        let mut command = operator.command(&[noun, "follow"], &viewer);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let reading = tokio::task::spawn_blocking(move || lines.next().unwrap().unwrap());
        // The command gives no sign that it has subscribed, so keep writing until it prints a line.
        for epoch in numbers.by_ref() {
            let (name, keys) = (format!("new-{epoch}"), vec!["new-key".to_owned()]);
            rig.must(ME, token(&name, &name, Permission::Role(Role::Viewer)))
                .await;
            rig.must(ME, InvalidateCache { keys, epoch }.into()).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            if reading.is_finished() {
                break;
            }
        }
        let first = reading.await.unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(first.contains(expected), "{first}");
    }
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_may_not_send_a_file_is_told_so() {
    let rig = Rig::of(1).await;
    let operator = Operator::new(&rig);
    let file = operator.file("program", &"x".repeat(12 << 20));
    let secret = secret_of(Role::Viewer);
    let person = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    for _ in 0..5 {
        let ended = operator
            .run(&["roll", "1.1.0", "--file", &file], &person)
            .await;
        assert_eq!(ended.status, 4, "{}", ended.err);
        assert!(ended.err.contains("(forbidden)"), "{}", ended.err);
    }
    rig.end().await;
}

/// `--yes` must not start a roll if the preview reports that the nodes cannot be updated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn yes_anyway_is_no_answer_to_a_red_preview_and_leaves_nothing_behind() {
    let rig = Rig::of(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Operator);
    let person = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let sha256 = "0".repeat(64);
    let roll = ["roll", "1.1.0", "--url", "https://ok.example/x"];
    let roll = [
        &roll[..],
        &["--sha256", &sha256, "--allow-downtime", "--yes"],
    ]
    .concat();
    let ended = operator.run(&roll, &person).await;
    assert_eq!(ended.status, 3, "{}", ended.err);
    assert!(ended.err.contains("cannot be rolled now"), "{}", ended.err);
    let plans = operator.run(&["plan", "list", "-o", "name"], &person).await;
    assert_eq!((plans.status, plans.out.trim()), (0, ""), "{}", plans.err);
    rig.end().await;
}
