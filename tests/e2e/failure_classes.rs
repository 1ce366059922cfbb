//! Tests each failure class by following the runbook for a failed rollout. The plan reports the
//! class, rolls back automatically or on an operator's command, and leaves its nodes on the old
//! release. Scripts depend on the class and on the exit code, so each case pins both.
//! `tests/interfaces/failures.rs` does the same for the rehearsal.
//!
//! `quorum_lost` is covered in `quorum_loss`, and `release_revoked` in `signed_releases`. No
//! rollout ends with `partition_required`, which is the class of a node that is partitioned during
//! a hard fork (see `cutover`).

use std::fs;
use std::path::PathBuf;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::scope_status::Transition;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_model::plans::strategy::OnNodeFailure::{Pause, RollbackAll};
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::rules::access_control;
use aegis_updates_testbed::secrets::Secrets;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok, scope_status};
use aegis_updates_testbed::support::programs::Mount;
use aegis_updates_testbed::trace::Trace;
use aegis_updates_testbed::{scenarios, stage};
use serde_json::{Value, json};

use self::Cause::{Canary, DiskFull, FileRemoved, NoWorkingDirectory, Release, Route, WrongDigest};
use crate::roll_tracker::assert_all_run;
use crate::rounds::fault_cluster::TIMINGS;

/// Embedded in the adapter's URLs, some of which fail. It must never be leaked.
const PASSWORD: &str = "correct-horse-battery-staple";
/// Files at the origin that stand in for the database's endpoints.
const ROUTES: [&str; 3] = ["drain", "flush", "undrain"];

/// How a test case makes its plan fail.
#[derive(Debug, Clone, Copy)]
enum Cause {
    /// The release is a build of the test database with this fault.
    Release(&'static str),
    /// This endpoint of the database returns 404.
    Route(&'static str),
    /// The plan's digest does not match the download.
    WrongDigest,
    /// One host has no space to stage the release.
    DiskFull,
    /// The new binary next to the installed one is deleted while the node drains.
    FileRemoved,
    /// The configured working directory is missing when the database starts.
    NoWorkingDirectory,
    /// Nothing fails. The plan pauses after its first node (the canary), and an operator rolls it
    /// back.
    Canary,
}

/// A cause and the plan's failure policy, followed by the released failure class and exit code.
type Case = (Cause, OnNodeFailure, &'static str, i32);

#[tokio::test(flavor = "multi_thread")]
async fn failures_before_the_restart() {
    check(&[
        (WrongDigest, RollbackAll, "staging_failed", 10),
        (Route("drain"), RollbackAll, "drain_failed", 11),
        (Route("flush"), RollbackAll, "flush_failed", 11),
        (FileRemoved, Pause, "apply_failed", 13),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn failures_to_start() {
    check(&[
        (NoWorkingDirectory, Pause, "launcher_activation_failed", 13),
        (
            Release("hang-at-start"),
            RollbackAll,
            "health_gate_failed",
            11,
        ),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_of_verification() {
    check(&[
        (
            Release("never-healthy"),
            RollbackAll,
            "health_gate_failed",
            11,
        ),
        (
            Release("wrong-version"),
            RollbackAll,
            "version_mismatch",
            11,
        ),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_after_verification() {
    check(&[
        (Route("undrain"), Pause, "rejoin_failed", 13),
        (Canary, Pause, "manual_rollback_requested", 13),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: cargo xtask test --real"]
async fn full_disk_fails_staging() {
    check(&[(DiskFull, RollbackAll, "disk_full", 10)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ignored_stop_does_not_quarantine_the_release() {
    let cluster = stage::cluster_with(TIMINGS, &Recipe::faulty("1.0.0", "ignore-term")).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "1.1.0").await;
    let mut body = scenarios::plan_body(&cluster, &release, &url, RollbackAll);
    body["strategy"]["deadlines"]["stop"] = json!("1s");
    let plan = cluster.api.start_plan(&body, "stop").await.unwrap();
    let (exit, shown) = watch(&cluster, &plan.to_string()).await;
    let output = run_cli(&cluster, "n3", &["release", "quarantine", "-o", "json"]).await;
    let quarantine: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(quarantine["releases"], json!([]));
    assert_eq!(
        (exit, &shown["failure"]),
        (11, &json!("apply_failed")),
        "{shown}"
    );
}

/// Starts a cluster in which every `Cause` can be injected by creating or moving a file.
async fn setup() -> Cluster {
    let mut cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    let (origin, root) = (
        cluster.origin.as_ref().unwrap(),
        cluster.directory().to_owned(),
    );
    let routes = ROUTES.map(|route| {
        fs::write(origin.path(route), "{}").unwrap();
        let url = origin
            .url(route)
            .replace("//", &format!("//updater:{PASSWORD}@"));
        format!("{route} = {{ url = \"{url}\" }}")
    });
    // While the file `remove` exists, this hook deletes the new binary (`Cause::FileRemoved`).
    for host in &cluster.hosts {
        let remove_script = "test ! -e $0/remove || rm $1/.database.*";
        let hook = json!(["sh", "-c", remove_script, root, host.directory]);
        host.edit_config("after_drain = []", &format!("after_drain = {hook}"));
    }
    // `place` is the databases' working directory.
    fs::create_dir(root.join("place")).unwrap();
    stage::configure(&mut cluster, "adapter = \"aegis\"", |host| {
        format!(
            "working_dir = \"{}/place\"\nadapter = \"http\"\n\
             http = {{ health = {{ url = \"http://{}/health\" }}, {} }}",
            root.display(),
            host.ports.database.address(),
            routes.join(", ")
        )
    })
    .await;
    stage::create_scope_all(&cluster).await;
    cluster
}

/// An injected fault. Dropping it removes the fault.
enum InjectedFault {
    None,
    MovedAside(PathBuf),
    Created(PathBuf),
    Mounted { _mount: Mount },
}

impl Drop for InjectedFault {
    fn drop(&mut self) {
        match self {
            Self::None | Self::Mounted { .. } => {}
            Self::MovedAside(path) => fs::rename(path.with_extension("aside"), path).unwrap(),
            Self::Created(path) => fs::remove_file(path).unwrap(),
        }
    }
}

/// Returns a plan's request body and the fault that makes the plan fail.
async fn prepare_failing_plan(
    cluster: &Cluster,
    version: &str,
    cause: Cause,
    on_failure: OnNodeFailure,
) -> (Value, InjectedFault) {
    let recipe = match cause {
        Release(fault) => Recipe::faulty(version, fault),
        _ => Recipe::healthy(version),
    };
    let (release, url) = cluster.publish(&recipe, version).await.unwrap();
    let mut body = scenarios::plan_body(cluster, &release, &url, on_failure);
    let deadlines = &mut body["strategy"]["deadlines"];
    // There is no balancer to wait for.
    for wait in ["drain_grace", "ready_settle", "soak"] {
        deadlines[wait] = json!("100ms");
    }
    // Shorten only the deadline that must expire, so that a busy machine cannot change the class.
    match cause {
        Release("never-healthy" | "hang-at-start") => deadlines["verify"] = json!("6s"),
        Route("undrain") => deadlines["rejoin"] = json!("2s"),
        _ => {}
    }
    let move_aside = |path: PathBuf| {
        fs::rename(&path, path.with_extension("aside")).unwrap();
        InjectedFault::MovedAside(path)
    };
    let injected = match cause {
        Release(_) => InjectedFault::None,
        Route(route) => move_aside(cluster.origin.as_ref().unwrap().path(route)),
        NoWorkingDirectory => move_aside(cluster.directory().join("place")),
        WrongDigest => {
            body["sha256"] = json!("0".repeat(64));
            InjectedFault::None
        }
        Canary => {
            body["strategy"]["canary"] = json!(1);
            InjectedFault::None
        }
        FileRemoved => {
            fs::write(cluster.directory().join("remove"), "").unwrap();
            InjectedFault::Created(cluster.directory().join("remove"))
        }
        DiskFull => {
            let mount_point = cluster.hosts[1].directory.join("updater/artifacts");
            let _mount = Mount::tmpfs(&mount_point, "size=64k,mode=700");
            InjectedFault::Mounted { _mount }
        }
    };
    (body, injected)
}

/// Follows a plan until it ends or pauses, as a script does. Returns the exit code and the plan.
async fn watch(cluster: &Cluster, plan: &str) -> (i32, Value) {
    let output = run_cli(cluster, "n3", &["watch", plan, "--timeout", "5m"]).await;
    let shown = run_cli(cluster, "n3", &["plan", "show", plan, "-o", "json"]).await;
    let mut document: Value = serde_json::from_slice(&shown.stdout).unwrap();
    (output.status.code().unwrap(), document["plan"].take())
}

/// Runs the cases one after another on a new cluster.
async fn check(cases: &[Case]) {
    let cluster = setup().await;
    let observer = stage::observe(&cluster).await;
    for (minor, &(cause, on_failure, class_name, expected_exit)) in (1..).zip(cases) {
        let class: Class = serde_json::from_value(json!(class_name)).unwrap();
        let version = format!("1.{minor}.0");
        let (body, injected) = prepare_failing_plan(&cluster, &version, cause, on_failure).await;
        let plan = cluster
            .api
            .start_plan(&body, &version)
            .await
            .unwrap()
            .to_string();
        let (exit, shown) = watch(&cluster, &plan).await;
        assert_eq!(exit, expected_exit, "{cause:?}: {shown}");
        if on_failure == Pause {
            assert_eq!(shown["status"], "Paused", "{cause:?}: {shown}");
            // The runbook checks the failure class before it acts. A plan that paused after its
            // canary has none yet.
            let failure = scope_status(&cluster, "all").await.failure;
            assert_eq!(
                failure,
                (class != Class::ManualRollbackRequested).then_some(class)
            );
            drop(injected);
            run_cli_ok(&cluster, "n3", &["--yes", "rollback"]).await;
        }
        let (_, shown) = watch(&cluster, &plan).await;
        assert_eq!(shown["failure"], class_name, "{cause:?}: {shown}");
        stage::assert_rolled_back(&cluster, class).await;
        assert_all_run(&cluster, &observer, &cluster.installed).await;
    }
    // No failure may have leaked the password or any other secret.
    let mut secrets = Secrets::collect(&cluster);
    secrets.add("the database's password", PASSWORD);
    let trace = Trace {
        events: secrets.search(&cluster).await.unwrap(),
        ..Trace::default()
    };
    assert_eq!(access_control::check(&trace), Vec::<String>::new());
}

/// One daemon is killed before its node is drained. In a hard fork, no host gets a restart permit
/// until all nodes are drained. The other hosts therefore time out without stopping a database.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn hard_fork_fails_if_a_host_is_unreachable() {
    let mut cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    let observer = stage::observe(&cluster).await;
    stage::create_scope_all(&cluster).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "1.1.0").await;
    let mut body = scenarios::plan_body(&cluster, &release, &url, RollbackAll);
    body["strategy"]["hard_fork"] = json!(true);
    let deadlines = &mut body["strategy"]["deadlines"];
    // n2 must be killed within the drain grace period.
    (deadlines["drain_grace"], deadlines["drain"]) = (json!("6s"), json!("3s"));
    deadlines["in_flight"] = json!("abort");
    let from_ms = cluster.tools.clock.now_ms();
    let plan = cluster.api.start_plan(&body, "fork").await.unwrap();
    let mut journal = Journal::new(cluster.api.clone());
    // Kill n2's daemon as soon as it starts to drain.
    let drains = |fact: &Fact| matches!(fact, Fact::StepEntered { node, step: Step::Draining, .. } if node.as_str() == "n2");
    let drains = stage::wait_for_fact(&mut journal, 0, WAIT_TIMEOUT, drains).await;
    drains.unwrap();
    cluster.hosts[1].kill().await.unwrap();
    // The plan starts to roll back, and finishes once n2's daemon is back.
    let leaves_in_progress =
        |fact: &Fact| matches!(fact, Fact::PlanStatus { from, .. } if from == "InProgress");
    let status_change =
        stage::wait_for_fact(&mut journal, 0, 2 * WAIT_TIMEOUT, leaves_in_progress).await;
    status_change.unwrap();
    assert_eq!(
        scope_status(&cluster, "all").await.transition,
        Transition::RollingBack
    );
    cluster.start_daemon("n2").unwrap();
    stage::assert_rolled_back(&cluster, Class::Unreachable).await;
    let (exit, shown) = watch(&cluster, &plan.to_string()).await;
    assert_eq!((exit, &shown["failure"]), (11, &json!("unreachable")));
    assert_all_run(&cluster, &observer, &cluster.installed).await;
    for name in cluster.names() {
        assert_eq!(observer.observations().starts(&name, from_ms), 0, "{name}");
    }
}
