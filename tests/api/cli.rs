//! Runs the CLI binary against a real, in-process cluster member (`Rig`). Covers token selection,
//! exit codes, closed output pipes, detaching from `watch`, the journal (audit log) and cache
//! commands, and rejected rolling updates. `Rig::running` starts with an active update plan, `p-1`.
//!
//! The exit codes that appear here are 2 (invalid usage), 3 (rejected), 4 (missing token or role),
//! 5 (no daemon reachable) and 6 (the plan is still running).

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::InvalidateCache;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_testbed::in_process::fixtures::{secret_of, spec, token};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::support::programs::assert_contains;
use rustix::process::{Pid, Signal};
use tempfile::TempDir;

use crate::client_rejections::ApiRequest;

/// The exit code and output of a CLI run.
pub struct CliOutput {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Runs the CLI with its own home directory and a clean environment.
pub struct Operator {
    home: TempDir,
    endpoint: String,
}

impl Operator {
    pub fn new(rig: &Rig) -> Self {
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

    pub async fn run(&self, arguments: &[&str], environment: &[(&str, &str)]) -> CliOutput {
        let mut command = self.command(arguments, environment);
        let output = tokio::task::spawn_blocking(move || command.output());
        let output = output.await.unwrap().unwrap();
        CliOutput {
            status: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Writes a file in the home directory and returns its path.
    pub fn write_file(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn context_token_goes_over_http_only_to_its_own_endpoints() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let file = operator.write_file("context.token", secret_of(Role::Viewer));
    let whoami = async |own: &str, flags: &[&str]| {
        let contexts =
            format!("current = 'a'\n[contexts.a]\nendpoints = ['{own}']\ntoken_file = '{file}'\n");
        operator.write_file(".config/aegis-updates/cli.toml", contexts);
        let arguments = [&["token", "whoami", "-o", "name"], flags].concat();
        operator.run(&arguments, &[]).await
    };
    let http = format!("http://{}", rig.api);
    let https = format!("https://{}", rig.api);
    let other_path = format!("{http}/other");
    for (own, flags) in [
        (&https, vec![]),
        (&https, vec!["--context", "a", "--endpoint", &http]),
        (&other_path, vec![]),
        (&http, vec!["--endpoint", &http, "--endpoint", &other_path]),
    ] {
        let refused = whoami(own, &flags).await;
        assert_eq!(refused.status, 2, "{own} {flags:?}: {}", refused.stderr);
        assert_contains(&refused.stderr, &["--token-file"]);
    }
    for (own, flags) in [
        (&https, vec!["--token-file", &file]),
        (&format!("{http}/"), vec![]),
        (&http, vec!["--endpoint", &http, "--endpoint", &https]),
    ] {
        let sent = whoami(own, &flags).await;
        assert_eq!(sent.stdout, "token viewer-1\n", "{own}: {}", sent.stderr);
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_sources_follow_precedence_order() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let whoami = ["token", "whoami", "-o", "name"];
    let anonymous = operator.run(&whoami, &[]).await;
    assert_eq!(anonymous.status, 4, "{}", anonymous.stderr);
    assert!(
        anonymous.stderr.contains("AEGIS_UPDATES_TOKEN"),
        "{}",
        anonymous.stderr
    );

    // The token file of the current context has the lowest precedence.
    let context = operator.write_file("context.token", secret_of(Role::Viewer));
    let contexts = format!(
        "current = \"here\"\n[contexts.here]\nendpoints = []\ntoken_file = \"{context}\"\n"
    );
    operator.write_file(".config/aegis-updates/cli.toml", contexts);
    assert_eq!(operator.run(&whoami, &[]).await.stdout, "token viewer-1\n");

    // The token variable overrides it, unless the variable is empty.
    let secret = secret_of(Role::Operator);
    let token_env = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    assert_eq!(
        operator.run(&whoami, &token_env).await.stdout,
        "token operator-1\n"
    );
    let empty = [("AEGIS_UPDATES_TOKEN", "")];
    assert_eq!(
        operator.run(&whoami, &empty).await.stdout,
        "token viewer-1\n"
    );

    // A token file from the environment or the command line overrides both.
    let file = operator.write_file("admin.token", format!("{}\n", secret_of(Role::Admin)));
    let both = [token_env[0], ("AEGIS_UPDATES_TOKEN_FILE", file.as_str())];
    assert_eq!(operator.run(&whoami, &both).await.stdout, "token admin-1\n");
    let flag = [&whoami[..], &["--token-file", file.as_str()]].concat();
    assert_eq!(
        operator.run(&flag, &token_env).await.stdout,
        "token admin-1\n"
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_have_expected_exit_codes_and_messages() {
    let rig = Rig::with_nodes(1).await;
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
    for (arguments, status, expected_text) in cases {
        let result = operator.run(arguments, &viewer).await;
        assert_eq!(result.status, status, "{arguments:?}: {}", result.stderr);
        assert!(
            result.stderr.contains(expected_text),
            "{arguments:?}: {}",
            result.stderr
        );
        assert_eq!(result.stdout, "", "{arguments:?}");
    }
    let cluster = operator
        .run(&["cluster", "show", "-o", "json"], &viewer)
        .await;
    assert_eq!(cluster.status, 0, "{}", cluster.stderr);
    let cluster: serde_json::Value = serde_json::from_str(&cluster.stdout).unwrap();
    assert_eq!(cluster["leader"], "node-1");
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_watch_reports_plan_still_running() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let timed_out = operator.run(&["watch", "--timeout", "1s"], &viewer).await;
    assert_eq!(timed_out.status, 6, "{}", timed_out.stderr);
    assert!(
        timed_out.stderr.contains("the plan is still running"),
        "{}",
        timed_out.stderr
    );

    // Without a plan ID, `watch` selects the active plan, even if a newer one is pending.
    rig.create_plan(spec(None, Strategy::default())).await;
    let mut command = operator.command(&["watch"], &viewer);
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let interrupted = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        // Past events are printed immediately. Wait for the first, then send Ctrl-C.
        let first = lines.next().unwrap().unwrap();
        let pid = Pid::from_child(&child);
        rustix::process::kill_process(pid, Signal::INT).unwrap();
        let rest: Vec<_> = lines.map(Result::unwrap).collect();
        (child.wait().unwrap(), first, rest.join("\n"))
    });
    let (status, first, rest) = interrupted.await.unwrap();
    assert_contains(&first, &["plan p-1"]);
    assert_eq!(status.code(), Some(6), "{rest}");
    assert_contains(&rest, &["detached; the plan is still running"]);
    assert_contains(&rest, &["watch p-1"]);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_output_pipe_is_not_an_error() {
    let rig = Rig::with_nodes(1).await;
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
        for close_stderr in [false, true] {
            let mut command = operator.command(arguments, &viewer);
            let result = tokio::task::spawn_blocking(move || {
                let (reader, writer) = std::io::pipe().unwrap();
                drop(reader);
                command.stdout(writer.try_clone().unwrap());
                if close_stderr {
                    command.stderr(writer)
                } else {
                    command.stderr(Stdio::piped())
                };
                let mut child = command.spawn().unwrap();
                drop(command);
                let mut stderr = String::new();
                if let Some(mut errors) = child.stderr.take() {
                    errors.read_to_string(&mut stderr).unwrap();
                }
                (child.wait().unwrap(), stderr)
            });
            let (status, stderr) = result.await.unwrap();
            // `plan show` still fails, because plan `p-9` does not exist.
            let expected = if arguments[0] == "plan" { 3 } else { 0 };
            assert_eq!(status.code(), Some(expected), "{arguments:?}: {stderr}");
            assert!(!stderr.contains("panicked"), "{arguments:?}: {stderr}");
        }
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_list_sorts_filters_and_paginates() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let admin = secret_of(Role::Admin);
    let admin = [("AEGIS_UPDATES_TOKEN", admin.as_str())];
    let pause = ["plan", "pause", "p-1", "--yes", "--reason", "db2 is slow"];
    let paused = operator.run(&pause, &admin).await;
    assert_eq!(paused.status, 0, "{}", paused.stderr);

    let list = async |extra_args: &[&str]| {
        let arguments = [&["journal", "list"], extra_args].concat();
        let result = operator.run(&arguments, &admin).await;
        assert_eq!(result.status, 0, "{}", result.stderr);
        result
    };
    // By default the list has a header line, then the newest records first.
    let listed = list(&[]).await;
    let lines: Vec<_> = listed.stdout.lines().collect();
    assert!(lines[0].starts_with("TIME (UTC)"), "{}", listed.stdout);
    assert!(
        lines[1].contains("  admin-1      plan p-1 paused"),
        "{}",
        listed.stdout
    );
    assert!(lines[1].contains("db2 is slow"), "{}", listed.stdout);
    assert!(
        lines[2].contains("  the cluster  plan p-1 started"),
        "{}",
        listed.stdout
    );
    assert!(
        lines.iter().all(|line| line.chars().count() <= 100),
        "{}",
        listed.stdout
    );

    // Filter by actor, node and plan. The line counts include the header.
    let by_actor = list(&["--by", "admin-1", "--since", "1h"]).await;
    assert_eq!(by_actor.stdout.lines().count(), 2, "{}", by_actor.stdout);
    let by_node = list(&["--node", "node-2"]).await;
    assert!(
        by_node.stdout.ends_with("node-2 joined the cluster\n"),
        "{}",
        by_node.stdout
    );
    let first_page = list(&["--plan", "p-1", "--limit", "2"]).await;
    assert_eq!(
        first_page.stdout.lines().count(),
        3,
        "{}",
        first_page.stdout
    );
    // The hint on stderr contains a ready-to-run command for the next page.
    let next_page_args = first_page.stderr.split('`').nth(1).unwrap();
    // Skip the leading `aegis-updates journal list`.
    let next_page_args: Vec<_> = next_page_args.split(' ').skip(3).collect();
    let second_page = list(&next_page_args).await;
    assert!(
        second_page
            .stdout
            .ends_with("plan p-1 created to roll 1.1.0\n"),
        "{}",
        second_page.stdout
    );
    assert_eq!(
        (
            second_page.stdout.lines().count(),
            second_page.stderr.as_str()
        ),
        (2, "")
    );

    // `--all` prints the records' raw fields.
    let detailed = list(&["--all", "--limit", "1"]).await;
    let words: Vec<_> = detailed.stdout.split_whitespace().collect();
    assert!(
        words.join(" ").contains("reason=db2 is slow"),
        "{}",
        detailed.stdout
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_verify_detects_modified_export() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let export = operator.run(&["journal", "export"], &viewer).await;
    assert_eq!(export.status, 0, "{}", export.stderr);
    let records = rig.journal().await.len();
    assert_eq!(export.stdout.lines().count(), records);

    // Both the export and the stored journal verify, and end in the cluster's hash-chain head.
    let verify = async |name: &str, text: &str| {
        let file = operator.write_file(name, text);
        operator.run(&["journal", "verify", &file], &[]).await
    };
    let intact = verify("whole", &export.stdout).await;
    assert_eq!(intact.status, 0, "{}", intact.stderr);
    let chain = rig.state().head.journal.chain.to_string();
    assert!(intact.stdout.contains(&chain), "{}", intact.stdout);
    let stored = operator.run(&["journal", "verify"], &viewer).await;
    assert!(
        stored.status == 0 && stored.stdout.contains(&chain),
        "{}",
        stored.stderr
    );

    // Changing or removing a record breaks the chain.
    let changed = export.stdout.replacen("\"operator\"", "\"viewer\"", 1);
    let second = export.stdout.lines().nth(1).unwrap();
    let missing = export.stdout.replacen(&format!("{second}\n"), "", 1);
    for (name, text) in [("changed", changed), ("missing", missing)] {
        assert_ne!(text, export.stdout);
        let result = verify(name, &text).await;
        assert_eq!(result.status, 3, "{name}: {}", result.stderr);
        assert!(result.stderr.contains("was modified"), "{}", result.stderr);
    }

    // An export that ends early is truncated, whether the CLI or the HTTP API wrote it.
    let streamed = ApiRequest::get("/journal/export").send(&rig.api).await;
    for whole in [export.stdout.clone(), streamed.text()] {
        assert_eq!(verify("whole", &whole).await.status, 0);
        for count in [1, whole.lines().count() - 1] {
            let start = String::from_iter(whole.split_inclusive('\n').take(count));
            let result = verify("start", &start).await;
            assert_eq!(result.status, 3, "{count}: {}", result.stderr);
            assert_contains(&result.stderr, &["is truncated"]);
        }
    }
    // Earlier releases did not record the end.
    let older = verify("older", &export.stdout.replace("export_end", "other")).await;
    assert_eq!(older.status, 0, "{}", older.stderr);
    assert_contains(&older.stderr, &["does not record its end"]);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_prune_needs_only_an_export() {
    let rig = Rig::running().await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Admin);
    let admin = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let run = async |arguments: &[&str]| {
        let result = operator
            .run(&[&["journal"], arguments].concat(), &admin)
            .await;
        assert_eq!(result.status, 0, "{}", result.stderr);
        result
    };
    let file = operator.write_file("export", run(&["export"]).await.stdout);
    let head = rig.state().head.journal.clone();
    assert_contains(&run(&["prune", &file]).await.stderr, &["nothing to prune"]);

    // The hash must be that of the last record at the index.
    let earlier = rig.journal().await.iter().rev().nth(1).unwrap().chain;
    for (chain, index) in [(earlier, head.last_index), (head.chain, u64::MAX)] {
        let body = serde_json::json!({ "chain": chain, "index": index });
        let refused = ApiRequest::post("/journal/prune", body)
            .send(&rig.api)
            .await;
        assert_eq!(refused.json()["code"], "not_exported", "{}", refused.text());
    }

    // The cluster has no state snapshot.
    let prune = ["prune", &file, "--keep", "0s"];
    run(&prune).await;
    assert_eq!(rig.state().head.journal.pruned, head.last_index);
    assert_contains(&run(&prune).await.stderr, &["already pruned"]);
    run(&["verify"]).await;
    let rest = operator.write_file("rest", run(&["export"]).await.stdout);
    run(&["verify", &rest]).await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_and_cache_follow_print_new_events() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Viewer);
    let viewer = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let mut numbers = 1..;
    for (subcommand, expected) in [("journal", "new-"), ("cache", "new-key")] {
        let mut command = operator.command(&[subcommand, "follow"], &viewer);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let first_line_task = tokio::task::spawn_blocking(move || lines.next().unwrap().unwrap());
        // The command gives no sign that it has subscribed, so keep writing until it prints a line.
        for epoch in numbers.by_ref() {
            let (name, keys) = (format!("new-{epoch}"), vec!["new-key".to_owned()]);
            rig.must_apply(ME, token(&name, &name, Permission::Role(Role::Viewer)))
                .await;
            rig.must_apply(ME, InvalidateCache { keys, epoch }.into())
                .await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            if first_line_task.is_finished() {
                break;
            }
        }
        let first = first_line_task.await.unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(first.contains(expected), "{first}");
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthorized_upload_reports_forbidden() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    // The file is large, so the server rejects the request while the CLI is still sending. Repeat,
    // because the timing varies.
    let file = operator.write_file("program", "x".repeat(12 << 20));
    let secret = secret_of(Role::Viewer);
    let environment = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    for _ in 0..5 {
        let result = operator
            .run(&["roll", "1.1.0", "--file", &file], &environment)
            .await;
        assert_eq!(result.status, 4, "{}", result.stderr);
        assert!(result.stderr.contains("(forbidden)"), "{}", result.stderr);
    }
    rig.shutdown().await;
}

/// `--yes` must not start a roll if the preview reports that the nodes cannot be updated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn yes_flag_does_not_override_failed_preview() {
    let rig = Rig::with_nodes(1).await;
    let operator = Operator::new(&rig);
    let secret = secret_of(Role::Operator);
    let environment = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let sha256 = "0".repeat(64);
    let roll = ["roll", "1.1.0", "--url", "https://ok.example/x"];
    let roll = [
        &roll[..],
        &["--sha256", &sha256, "--allow-downtime", "--yes"],
    ]
    .concat();
    let result = operator.run(&roll, &environment).await;
    assert_eq!(result.status, 3, "{}", result.stderr);
    assert!(
        result.stderr.contains("cannot be rolled now"),
        "{}",
        result.stderr
    );
    let plans = operator
        .run(&["plan", "list", "-o", "name"], &environment)
        .await;
    assert_eq!(
        (plans.status, plans.stdout.trim()),
        (0, ""),
        "{}",
        plans.stderr
    );
    rig.shutdown().await;
}
