//! Tests each failure class by following the runbook for a failed rollout. The plan reports the
//! class, rolls back automatically or on an operator's command, and leaves its scope idle on the
//! old release.
//!
//! `quorum_lost` is covered in `quorum_loss`, and `release_revoked` in `signed_releases`. No
//! rollout ends with `partition_required`, which is the class of a node that is partitioned during
//! a hard fork (see `cutover`).

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aegis_updates_core::base::failure::Class;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_core::plans::strategy::OnNodeFailure;
use aegis_updates_core::plans::strategy::OnNodeFailure::{Pause, RollbackAll};
use aegis_updates_core::state_machine::standing::Transition;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::rules::i23;
use aegis_updates_testbed::secrets::Secrets;
use aegis_updates_testbed::stage::{PATIENCE, standing, told};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::tape::Tape;
use aegis_updates_testbed::{acts, stage};
use rustix::process::geteuid;
use serde_json::{Value, json};

use crate::rolls::all_run;
use crate::rounds::ground::TIMINGS;

/// Embedded in the adapter's URLs, some of which fail. It must never be leaked.
const PASSWORD: &str = "correct-horse-battery-staple";
/// Files at the origin that stand in for the database's endpoints.
const ROUTES: [&str; 3] = ["drain", "flush", "undrain"];

/// How a test case makes its plan fail.
#[derive(Debug, Clone, Copy)]
enum Cause {
    /// A fault of the reference node.
    Release(&'static str),
    /// This endpoint of the database returns 404.
    Route(&'static str),
    OtherBytes,
    NoRoom,
    /// The new binary next to the installed one is deleted while the node drains.
    FileRemoved,
    /// The configured working directory is missing when the database starts.
    NoWorkingDirectory,
    /// Nothing fails, but an operator rejects the canary node.
    Canary,
}

const CASES: [(Class, Cause, OnNodeFailure); 10] = [
    (Class::StagingFailed, Cause::OtherBytes, RollbackAll),
    (Class::DiskFull, Cause::NoRoom, RollbackAll),
    (Class::DrainFailed, Cause::Route("drain"), RollbackAll),
    (Class::FlushFailed, Cause::Route("flush"), RollbackAll),
    (Class::ApplyFailed, Cause::FileRemoved, Pause),
    (
        Class::LauncherActivationFailed,
        Cause::NoWorkingDirectory,
        Pause,
    ),
    (
        Class::HealthGateFailed,
        Cause::Release("never-healthy"),
        RollbackAll,
    ),
    (
        Class::VersionMismatch,
        Cause::Release("wrong-version"),
        RollbackAll,
    ),
    (Class::RejoinFailed, Cause::Route("undrain"), Pause),
    (Class::ManualRollbackRequested, Cause::Canary, Pause),
];

async fn prepared() -> Cluster {
    let mut cluster = stage::cluster_on(TIMINGS, &Recipe::sound("1.0.0")).await;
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
    for host in &cluster.hosts {
        let removes = "test ! -e $0/remove || rm $1/.database.*";
        let hook = json!(["sh", "-c", removes, root, host.directory]);
        let text = fs::read_to_string(host.config_path()).unwrap();
        let text = text.replace("after_drain = []", &format!("after_drain = {hook}"));
        fs::write(host.config_path(), text).unwrap();
    }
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
    stage::name_all(&cluster).await;
    cluster
}

/// An injected fault. Dropping it removes the fault.
enum Harm {
    None,
    MovedAside(PathBuf),
    Made(PathBuf),
    Mounted(PathBuf),
}

impl Drop for Harm {
    fn drop(&mut self) {
        match self {
            Self::None => {}
            Self::MovedAside(path) => fs::rename(path.with_extension("aside"), path).unwrap(),
            Self::Made(path) => fs::remove_file(path).unwrap(),
            Self::Mounted(path) => drop(Command::new("umount").arg("-l").arg(path).status()),
        }
    }
}

/// Returns a plan's request body and the fault that makes the plan fail, or `None` if this machine
/// cannot inject that fault.
async fn spoiled(
    cluster: &Cluster,
    version: &str,
    cause: Cause,
    then: OnNodeFailure,
) -> Option<(Value, Harm)> {
    let recipe = match cause {
        Cause::Release(fault) => Recipe::faulty(version, fault),
        _ => Recipe::sound(version),
    };
    let (release, url) = cluster.publish(&recipe, version).await.unwrap();
    let mut body = acts::body(cluster, &release, &url, then);
    let deadlines = &mut body["strategy"]["deadlines"];
    // There is no balancer to wait for.
    for wait in ["drain_grace", "ready_settle", "soak"] {
        deadlines[wait] = json!("100ms");
    }
    (deadlines["verify"], deadlines["rejoin"]) = (json!("6s"), json!("2s"));
    let aside = |path: PathBuf| {
        fs::rename(&path, path.with_extension("aside")).unwrap();
        Harm::MovedAside(path)
    };
    let harm = match cause {
        Cause::Release(_) => Harm::None,
        Cause::Route(route) => aside(cluster.origin.as_ref().unwrap().path(route)),
        Cause::NoWorkingDirectory => aside(cluster.directory().join("place")),
        Cause::OtherBytes => {
            body["sha256"] = json!("0".repeat(64));
            Harm::None
        }
        Cause::Canary => {
            body["strategy"]["canary"] = json!(1);
            Harm::None
        }
        Cause::FileRemoved => {
            fs::write(cluster.directory().join("remove"), "").unwrap();
            Harm::Made(cluster.directory().join("remove"))
        }
        Cause::NoRoom => {
            let place = cluster.hosts[1].directory.join("updater/artifacts");
            let mut mount = Command::new("mount");
            mount
                .args(["-t", "tmpfs", "-o", "size=64k,mode=700", "tmpfs"])
                .arg(&place);
            (geteuid().is_root() && mount.status().ok()?.success()).then(|| Harm::Mounted(place))?
        }
    };
    Some((body, harm))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_rollout_names_its_class_and_goes_back_by_itself_or_when_a_person_agrees() {
    let cluster = prepared().await;
    let observer = stage::observe(&cluster).await;
    for (number, (class, cause, then)) in CASES.into_iter().enumerate() {
        let version = format!("1.{}.0", number + 1);
        let Some((body, harm)) = spoiled(&cluster, &version, cause, then).await else {
            println!("skipped: {class} needs root");
            continue;
        };
        let plan = cluster.api.begin_plan(&body, &version).await.unwrap();
        let shown = async || {
            let shown = cluster.api.get(&format!("/plans/{plan}"), PATIENCE).await;
            shown.unwrap()["plan"].take()
        };
        if then == Pause {
            let waits = async || shown().await["status"] == "Paused";
            wait_until(PATIENCE, "the plan is paused", waits).await;
            // The runbook checks the failure class before it acts.
            let failure = standing(&cluster, "all").await.failure;
            assert_eq!(
                failure,
                (class != Class::ManualRollbackRequested).then_some(class)
            );
            drop(harm);
            told(&cluster, "n3", &["--yes", "rollback"]).await;
        }
        stage::is_back_after(&cluster, class).await;
        all_run(&cluster, &observer, &cluster.installed).await;
        let shown = shown().await;
        println!("{class}: {} {}", shown["status"], shown["detail"]);
    }
    let mut secrets = Secrets::of(&cluster);
    secrets.add("the database's password", PASSWORD);
    let tape = Tape {
        lines: secrets.search(&cluster).await.unwrap(),
        ..Tape::default()
    };
    assert_eq!(i23::check(&tape), Vec::<String>::new());
}

/// One daemon is killed before its node is drained, so the other hosts wait until the permit times
/// out and stop no database.
#[tokio::test(flavor = "multi_thread")]
async fn a_hard_fork_that_waits_in_vain_for_a_host_fails_as_unreachable() {
    let mut cluster = stage::cluster_on(TIMINGS, &Recipe::sound("1.0.0")).await;
    let observer = stage::observe(&cluster).await;
    stage::name_all(&cluster).await;
    let published = cluster.publish(&Recipe::sound("1.1.0"), "1.1.0").await;
    let (release, url) = published.unwrap();
    let mut body = acts::body(&cluster, &release, &url, RollbackAll);
    body["strategy"]["hard_fork"] = json!(true);
    let deadlines = &mut body["strategy"]["deadlines"];
    // n2 must be killed within the drain grace period.
    (deadlines["drain_grace"], deadlines["drain"]) = (json!("6s"), json!("3s"));
    deadlines["in_flight"] = json!("abort");
    let from_ms = cluster.tools.clock.now_ms();
    cluster.api.begin_plan(&body, "fork").await.unwrap();
    let mut journal = Journal::new(cluster.api.clone());
    let drains = |fact: &Fact| matches!(fact, Fact::StepEntered { node, step: Step::Draining, .. } if node.as_str() == "n2");
    let drains = stage::until(&mut journal, 0, PATIENCE, drains).await;
    drains.unwrap();
    cluster.hosts[1].kill().await.unwrap();
    let turns = |fact: &Fact| matches!(fact, Fact::PlanStatus { from, .. } if from == "InProgress");
    let turned = stage::until(&mut journal, 0, 2 * PATIENCE, turns).await;
    turned.unwrap();
    assert_eq!(
        standing(&cluster, "all").await.transition,
        Transition::RollingBack
    );
    cluster.start_daemon("n2").unwrap();
    stage::is_back_after(&cluster, Class::Unreachable).await;
    all_run(&cluster, &observer, &cluster.installed).await;
    for name in cluster.names() {
        assert_eq!(observer.record().starts(&name, from_ms), 0, "{name}");
    }
}
