//! Tests rolling an unpublished binary. An operator uploads it to one member, and can then roll it
//! by version from any member.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{HASTE, told, typed};
use aegis_updates_testbed::support::release::reference_node;

#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_hand_is_rolled_without_any_origin() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let minted = cluster.hosts[0].directory.join("in-hand");
    let recipe = Recipe::sound("1.1.0");
    recipe.mint(&reference_node(), &minted).await.unwrap();
    let before = cluster.origin.as_ref().unwrap().sent();
    let file = minted.display().to_string();
    let roll = [&["--yes", "roll", "1.1.0", "--file", &file], &HASTE[..]].concat();

    // The cluster accepts releases only from its origin. The error suggests a command that also
    // allows uploads.
    let refused = typed(&cluster, "n2", &roll).await;
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    let command = said.split('`').find(|part| part.contains("--url-allow"));
    let command = command.unwrap_or_else(|| panic!("{said}"));
    assert!(command.contains("upload://"), "{command}");
    let words: Vec<&str> = command.split(' ').skip(1).chain(["--yes"]).collect();
    told(&cluster, "n3", &words).await;

    told(&cluster, "n2", &["release", "upload", "1.1.0", &file]).await;
    let listed = typed(&cluster, "n1", &["release", "list"]).await;
    let listed = String::from_utf8_lossy(&listed.stderr);
    assert!(listed.contains("uploaded: 1.1.0 ("), "{listed}");
    let roll = [&["--yes", "roll", "1.1.0"], &HASTE[..]].concat();
    let rolled = typed(&cluster, "n3", &roll).await;
    assert!(rolled.status.success(), "{rolled:?}");
    let installed = |host: usize| std::fs::read(cluster.hosts[host].install_path()).unwrap();
    let sent = std::fs::read(&minted).unwrap();
    assert!((0..3).all(|host| installed(host) == sent));
    assert_eq!(cluster.origin.as_ref().unwrap().sent(), before);
}
