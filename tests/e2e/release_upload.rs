//! Tests a rolling update to an unpublished binary. An operator uploads it to one member, and can
//! then roll it out by version from any member. Nothing is downloaded from the origin.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, run_cli, run_cli_ok, run_plan_ok};
use aegis_updates_testbed::support::programs::{assert_contains, assert_prints};
use aegis_updates_testbed::support::release::reference_node;

#[tokio::test(flavor = "multi_thread")]
async fn uploaded_binary_rolls_without_an_origin() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let binary = cluster.hosts[0].directory.join("in-hand");
    let recipe = Recipe::healthy("1.1.0");
    recipe.build(&reference_node(), &binary).await.unwrap();
    let origin_bytes_before = cluster.origin.as_ref().unwrap().bytes_sent();
    let file = binary.display().to_string();
    let roll = [
        &["--yes", "roll", "1.1.0", "--file", &file],
        &FAST_ROLL_FLAGS[..],
    ]
    .concat();

    // The cluster accepts releases only from its origin. The error suggests a command that also
    // allows uploads.
    let refused = run_cli(&cluster, "n2", &roll).await;
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    let command = stderr.split('`').find(|part| part.contains("--url-allow"));
    let command = command.unwrap_or_else(|| panic!("{stderr}"));
    assert_contains(command, &["upload://"]);
    let arguments: Vec<&str> = command.split(' ').skip(1).chain(["--yes"]).collect();
    run_cli_ok(&cluster, "n3", &arguments).await;

    run_cli_ok(&cluster, "n2", &["release", "upload", "1.1.0", &file]).await;
    let listed = run_cli(&cluster, "n1", &["release", "list"]).await;
    assert_prints(&listed.stderr, &["uploaded: 1.1.0 ("]);
    let roll = ["--yes", "roll", "1.1.0"];
    run_plan_ok(&cluster, "n3", &roll).await;
    let installed = |host: usize| std::fs::read(cluster.hosts[host].install_path()).unwrap();
    let uploaded_binary = std::fs::read(&binary).unwrap();
    assert!((0..3).all(|host| installed(host) == uploaded_binary));
    assert_eq!(
        cluster.origin.as_ref().unwrap().bytes_sent(),
        origin_bytes_before
    );
}
