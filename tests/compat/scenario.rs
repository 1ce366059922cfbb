//! Runs the CLI commands that fill a test cluster with state: members, tokens, releases and plans.
//! The compatibility tests then check that the current build can read that state.
//!
//! A plan describes one rolling update, or "roll".

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use aegis_updates_model::base::digest::Digest;
use serde_json::Value;

use crate::cluster::{CURRENT_BUILD, Cluster, NODES, ORIGIN, SPARE, address};
use crate::fixture::{SPARE_PLAN, SPARE_SCOPE};

/// The `plan create` options for every plan. They shorten the waits after a node restarts, and make
/// a quorum loss pause the plan instead of rolling it back.
const PLAN_OPTIONS: &str = "--soak 200ms --ready-settle 100ms --on-quorum-loss pause";
/// Creates a join token that lasts as long as the other tokens. Until the recording machine reboots,
/// the cluster's clock can briefly jump to the real date despite libfaketime. The cluster undoes
/// that jump, which changes the expiry time of every token that it expired.
const JOIN_TOKEN: &str = "cluster join-token --ttl 90d";
/// The version that `start_roll` installs.
pub const NEW_VERSION: &str = "1.3.0";
/// The version that the databases run after `add_history`.
pub const OLD_VERSION: &str = "1.1.0";

/// Writes a release binary to `path`, and returns its digest. The binary is the `fixture-database`
/// example with `version` appended, so each version has its own digest.
fn write_binary(cluster: &Cluster, version: &str, path: &Path) -> Digest {
    let example = Path::new(CURRENT_BUILD).with_file_name("examples/fixture-database");
    let stripped = cluster.path("stripped");
    let status = Command::new("strip")
        .arg("-o")
        .arg(&stripped)
        .arg(example)
        .status();
    assert!(status.unwrap().success());
    let bytes = [fs::read(stripped).unwrap(), format!("\n{version}").into()].concat();
    fs::write(path, &bytes).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    Digest::of(&bytes)
}

/// Publishes a release, and returns the arguments that select it.
fn publish(cluster: &Cluster, version: &str) -> String {
    let digest = write_binary(cluster, version, &cluster.path("origin").join(version));
    format!("{version} --url http://{ORIGIN}/{version} --sha256 {digest}")
}

/// Runs a CLI command on `db1`, and writes its standard output to `file`.
pub async fn save_output(cluster: &Cluster, file: &str, arguments: &str) {
    fs::write(cluster.path(file), cluster.run("db1", arguments).await).unwrap();
}

/// The arguments that send a command over HTTP, with the token in `NAME.token`.
pub fn with_token(name: &str) -> String {
    format!(
        "--token-file {name}.token --endpoint http://{}",
        address("db1", 7460)
    )
}

/// Creates a plan, and returns its ID.
async fn create_plan(cluster: &Cluster, arguments: &str) -> String {
    let create = format!(
        "plan create {arguments} {PLAN_OPTIONS} -o json {}",
        with_token("admin")
    );
    let created: Value = serde_json::from_str(&cluster.run("db1", &create).await).unwrap();
    created["plan"]["id"].as_str().unwrap().to_owned()
}

/// Repeats a command on `db1` until it succeeds.
async fn retry(cluster: &Cluster, command: &str) {
    let attempt = async || {
        let output = cluster.try_run("db1", command).await;
        output.status.success().then_some(())
    };
    cluster.wait_for(command, attempt).await;
}

/// Executes the plan. Retries while a safety check blocks it, as one does shortly after an
/// election.
async fn execute(cluster: &Cluster, plan: &str) {
    retry(cluster, &format!("plan execute {plan} --yes")).await;
}

/// Creates and executes a plan, and waits until it has `status`.
async fn roll(cluster: &Cluster, release: &str, status: &str) {
    let plan = create_plan(cluster, &format!("{release} --drain-grace 100ms")).await;
    execute(cluster, &plan).await;
    cluster
        .wait_for_plan(&plan, |plan| plan["status"] == status)
        .await;
}

/// Forms a cluster of `db1` alone.
pub async fn init(cluster: &mut Cluster) {
    save_output(
        cluster,
        "admin.token",
        "cluster init --config db1/config.toml",
    )
    .await;
    cluster.start("db1");
    cluster.get("db1", "/cluster").await;
}

/// Joins a host to the cluster, and starts its daemon.
pub async fn join(cluster: &mut Cluster, node: &str) {
    save_output(cluster, "join.token", JOIN_TOKEN).await;
    let join = format!("cluster join --config {node}/config.toml --join-token-file join.token");
    cluster.run(node, &join).await;
    cluster.start(node);
    cluster.get(node, "/cluster").await;
}

/// Forms the cluster, with every database on 1.0.0.
pub async fn form(cluster: &mut Cluster) {
    for node in NODES {
        write_binary(cluster, "1.0.0", &cluster.path(node).join("database"));
    }
    init(cluster).await;
    for node in ["db2", "db3"] {
        join(cluster, node).await;
    }
    let all_vote = async || {
        let voters = cluster.try_get("db1", "/cluster").await?["voters"].take();
        (voters.as_array()?.len() == NODES.len()).then_some(())
    };
    cluster.wait_for("every member is a voter", all_vote).await;
}

/// Creates tokens, and one plan each that is completed, rolled back, failed, cancelled and pending.
/// The databases end on `OLD_VERSION`.
pub async fn add_history(cluster: &Cluster) {
    save_output(
        cluster,
        "viewer.token",
        "token create --role viewer --id monitor",
    )
    .await;
    save_output(
        cluster,
        "revoked.token",
        "token create --role operator --id former",
    )
    .await;
    cluster
        .run("db1", "token revoke former --yes --reason left")
        .await;
    roll(cluster, &publish(cluster, OLD_VERSION), "Completed").await;
    let bad = publish(cluster, "1.2.0-bad") + " --verify-deadline 2s";
    roll(cluster, &bad, "RolledBack").await;
    let corrupt = publish(cluster, "1.2.1");
    // Overwrite the published file, so that its digest no longer matches and the plan fails.
    write_binary(cluster, "another file", &cluster.path("origin/1.2.1"));
    roll(cluster, &corrupt, "Failed").await;
    let cancelled = create_plan(cluster, &publish(cluster, "1.2.2")).await;
    cluster
        .run("db1", &format!("plan cancel {cancelled} --yes"))
        .await;
    create_plan(cluster, &publish(cluster, "1.2.3")).await;
}

/// Publishes `NEW_VERSION` in a repository. From here on, plans need a signed release and an approval.
pub async fn require_signatures(cluster: &Cluster) {
    publish(cluster, NEW_VERSION);
    for command in [
        "release keygen root.key",
        "release keygen release.key",
        "release keygen approver.key",
        "release init origin/signed --root-key root.key --key release.key",
        &format!(
            "release add origin/signed origin/{NEW_VERSION} --version {NEW_VERSION} --key release.key"
        ),
        &format!(
            "release trust origin/signed/metadata/1.root.json --at http://{ORIGIN}/signed --yes"
        ),
    ] {
        cluster.run("db1", command).await;
    }
    let approver = "token create --role approver --id approver --key approver.key.pub";
    save_output(cluster, "approver.token", approver).await;
    cluster.run("db1", "cluster set --approvals 1 --yes").await;
}

pub async fn add_scope_and_cache_floors(cluster: &Cluster) {
    for command in [
        "node label db2 role=replica",
        "scope set payments --nodes db1,db2",
        "cache invalidate prices --epoch 12 --yes",
        "cache invalidate --all --epoch 5 --yes",
    ] {
        cluster.run("db1", command).await;
    }
}

/// Creates a `cache` token and a reusable join token.
pub async fn add_token_kinds(cluster: &Cluster) {
    save_output(
        cluster,
        "cache.token",
        "token create --role cache --id shop",
    )
    .await;
    save_output(cluster, "join.token", &format!("{JOIN_TOKEN} --reusable")).await;
}

pub async fn add_policies(cluster: &Cluster) {
    for command in [
        "policy discovery 7m --yes",
        "policy sharing off --yes",
        "cluster set --snapshot-approvals 3 --yes",
    ] {
        cluster.run("db1", command).await;
    }
}

/// Leaves the record of a removed node. `SPARE` is updated as the canary of `SPARE_PLAN`, and `db2`
/// then replaces it. `db2` inherits its labels and its scope, which keeps the removed node.
pub async fn add_replaced_node(cluster: &mut Cluster) {
    write_binary(cluster, OLD_VERSION, &cluster.path(SPARE).join("database"));
    join(cluster, SPARE).await;
    retry(cluster, &format!("node label {SPARE} role=spare")).await;
    let release = publish(cluster, "1.2.4");
    let canary = format!("{release} --nodes {SPARE},db2 --canary 1 --drain-grace 100ms");
    assert_eq!(create_plan(cluster, &canary).await, SPARE_PLAN);
    execute(cluster, SPARE_PLAN).await;
    let is_paused = |plan: &Value| plan["status"] == "Paused" && has_node(plan, "Updated");
    cluster.wait_for_plan(SPARE_PLAN, is_paused).await;
    assert!(cluster.database_health(SPARE).await.contains("1.2.4"));

    // A node of an active plan can be removed only once it is unreachable.
    cluster.stop(SPARE).await;
    for command in [
        format!("node label {SPARE} rack=inherited"),
        format!("scope set {SPARE_SCOPE} --nodes {SPARE} --yes"),
        format!("cluster replace {SPARE} --with db2 --yes"),
        format!("scope set {SPARE_SCOPE} --nodes db2,db3 --yes"),
        format!("plan cancel {SPARE_PLAN} --yes --detach"),
    ] {
        retry(cluster, &command).await;
    }
    cluster
        .wait_for_plan(SPARE_PLAN, |plan| plan["status"] == "Cancelled")
        .await;
    let data_dir = cluster.path(SPARE).join("updater");
    for directory in ["raft", "tls"] {
        fs::remove_dir_all(data_dir.join(directory)).unwrap();
    }
    fs::remove_file(data_dir.join("member.json")).unwrap();
}

/// Creates and cancels a plan that sets `--drain-timeout` to its default value.
pub async fn add_kept_wait(cluster: &Cluster) {
    let arguments = publish(cluster, "1.2.5") + " --drain-timeout 60s";
    let plan = create_plan(cluster, &arguments).await;
    let cancel = format!("plan cancel {plan} --yes");
    cluster.run("db1", &cancel).await;
}

/// Stores the times at which a token was rotated and a hold was placed.
pub async fn add_rotation_and_hold(cluster: &Cluster) {
    save_output(cluster, "viewer.token", "token rotate monitor --yes").await;
    // An expired hold stays in the cluster state, and does not block the next roll.
    cluster
        .run("db1", "cluster hold --for 1s --reason audit")
        .await;
    let has_expired = async || {
        let holds = cluster.try_get("db1", "/holds").await?["holds"].take();
        holds.as_array()?.is_empty().then_some(())
    };
    cluster.wait_for("the hold has expired", has_expired).await;
}

/// Starts a roll to `NEW_VERSION`, and returns its ID when one node is updated and the next is
/// draining.
pub async fn start_roll(cluster: &Cluster) -> String {
    let plan = create_plan(cluster, &format!("{NEW_VERSION} --drain-grace 2s")).await;
    let approver = with_token("approver");
    let approve = format!("plan approve {plan} --key approver.key --yes {approver}");
    cluster.run("db1", &approve).await;
    execute(cluster, &plan).await;
    let is_half_done = |plan: &Value| has_node(plan, "Updated") && has_node(plan, "Draining");
    cluster.wait_for_plan(&plan, is_half_done).await;
    plan
}

/// Whether any node of the plan has this status or is at this step.
pub fn has_node(plan: &Value, state: &str) -> bool {
    let nodes = plan["nodes"].to_string();
    nodes.contains(&format!("\"{state}\""))
}
