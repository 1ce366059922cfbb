//! Tests how releases reach the hosts: as an archive with a checksum file, as an archive of a
//! signed repository, and from other members. Also tests a release that is a whole directory. The
//! origin is the test's web server.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::cluster::Options;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{run_cli, run_cli_ok, run_plan_ok};
use aegis_updates_testbed::support::programs::assert_prints;
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::timings::Timings;

use crate::signed_repository::SignedRepository;

/// An air-gapped cluster receives a signed repository with several releases as one archive.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn rolls_from_an_archived_repository() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    // Sign 1.1.0, and pack the repository into an archive.
    let signer = SignedRepository::new(&cluster, "carried").await;
    let release_1_1 = signer.sign("1.1.0").await;
    let root = cluster.hosts[0].directory.join("1.root.json");
    fs::copy(signer.root(), &root).unwrap();
    let origin = cluster.origin.as_ref().unwrap();
    let archive = cluster.hosts[0].directory.join("carried.tar.gz");
    let pack = || {
        let mut tar = Command::new("tar");
        let root = origin.path("");
        tar.arg("-czf").arg(&archive).arg("-C").arg(root);
        assert!(tar.arg("carried").status().unwrap().success());
    };
    pack();
    // Trust the repository from that archive. Its URL does not exist.
    let allowed = format!("{},upload://", origin.url(""));
    run_cli_ok(
        &cluster,
        "n1",
        &["--yes", "cluster", "set", "--url-allow", &allowed],
    )
    .await;
    let (root, archive_path) = (root.display().to_string(), archive.display().to_string());
    let repository_url = origin.url("nowhere");
    let trust = [
        "--yes",
        "release",
        "trust",
        &root,
        "--at",
        &repository_url,
        "--copy",
        &archive_path,
    ];
    run_cli_ok(&cluster, "n1", &trust).await;
    // Sign two more releases. Export only 1.2.0, and import it on n2.
    let release_1_2 = signer.sign("1.2.0").await;
    signer.sign("1.3.0").await;
    pack();
    let (repository, single_archive) = (origin.path("carried"), format!("{archive_path}.one"));
    let repository = repository.display().to_string();
    let export = [
        "release",
        "archive",
        "export",
        &repository,
        "1.2.0",
        "--out",
        &single_archive,
    ];
    run_cli_ok(&cluster, "n2", &export).await;
    // Exporting to the same file again fails.
    assert!(!run_cli(&cluster, "n2", &export).await.status.success());
    run_cli_ok(
        &cluster,
        "n2",
        &["release", "archive", "import", &single_archive],
    )
    .await;
    let installed = |host: usize| fs::read(cluster.hosts[host].install_path()).unwrap();
    // Roll 1.1.0 directly from the repository's archive.
    let roll = ["--yes", "roll", "1.1.0", "--file", &archive_path];
    run_plan_ok(&cluster, "n2", &roll).await;
    let expected_binary = fs::read(&release_1_1).unwrap();
    assert!((0..3).all(|host| installed(host) == expected_binary));
    // This release was imported on n2, and no member can fetch it from the origin.
    let roll = ["--yes", "roll", "1.2.0"];
    run_plan_ok(&cluster, "n3", &roll).await;
    let expected_binary = fs::read(&release_1_2).unwrap();
    assert!((0..3).all(|host| installed(host) == expected_binary));
}

#[tokio::test(flavor = "multi_thread")]
async fn rolls_an_archive_given_only_its_url() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let origin = cluster.origin.as_ref().unwrap();
    // Publish an archive with the binary and another file, and a `SHA256SUMS` file beside it.
    let packed = tempfile::tempdir().unwrap();
    let program = packed.path().join("reference-1.1.0/bin/server");
    fs::create_dir_all(program.parent().unwrap()).unwrap();
    let recipe = Recipe::healthy("1.1.0");
    recipe.build(&reference_node(), &program).await.unwrap();
    fs::write(packed.path().join("reference-1.1.0/LICENSE"), "free").unwrap();
    let name = "reference-1.1.0-linux.tar.gz";
    let archive = origin.path(name);
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(&archive).arg("-C").arg(packed.path());
    assert!(tar.arg("reference-1.1.0").status().unwrap().success());
    let digest = Digest::of(&fs::read(&archive).unwrap());
    fs::write(origin.path("SHA256SUMS"), format!("{digest}  {name}\n")).unwrap();

    let url = origin.url(name);
    let roll = ["--yes", "roll", "1.1.0", "--url", &url];
    run_plan_ok(&cluster, "n2", &roll).await;
    let installed = |host: usize| fs::read(cluster.hosts[host].install_path()).unwrap();
    let expected_binary = fs::read(&program).unwrap();
    assert!((0..3).all(|host| installed(host) == expected_binary));
}

/// The binary needs the files next to it, so the whole release directory is installed and rolled
/// back as a unit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn directory_release_installs_and_rolls_back_as_a_unit() {
    // Each host's `current` is a symlink to its release directory. The file `words` in it holds the
    // version.
    let mut use_release_link = |host: &mut Host| {
        let release = host.directory.join("aegis-1.0.0");
        fs::create_dir_all(release.join("bin")).unwrap();
        fs::write(release.join("words"), "1.0.0").unwrap();
        let link = host.directory.join("current");
        symlink("aegis-1.0.0", &link).unwrap();
        host.release_link = Some(link);
    };
    let options = Options::default().customize(&mut use_release_link);
    let cluster = stage::form(stage::tools(Timings::DEMO), options).await;
    stage::observe(&cluster).await;
    let origin = cluster.origin.as_ref().unwrap();
    // Publish an archive of the new release directory.
    let packed = tempfile::tempdir().unwrap();
    let release = packed.path().join("aegis-1.1.0");
    fs::create_dir_all(release.join("bin")).unwrap();
    fs::write(release.join("words"), "1.1.0").unwrap();
    let program = release.join("bin/database");
    let recipe = Recipe::healthy("1.1.0");
    recipe.build(&reference_node(), &program).await.unwrap();
    let archive = origin.path("aegis-1.1.0.tar.gz");
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(&archive).arg("-C").arg(packed.path());
    assert!(tar.arg("aegis-1.1.0").status().unwrap().success());

    let marker_contents = || {
        let marker_contents = cluster.hosts.iter().map(|host| {
            let link = host.release_link.as_ref().unwrap();
            fs::read_to_string(link.join("words")).unwrap()
        });
        marker_contents.collect::<Vec<_>>()
    };
    // A bare binary is rejected.
    let bare_binary = origin.path("program");
    fs::copy(&program, &bare_binary).unwrap();
    let (url, digest) = (
        origin.url("program"),
        Digest::of(&fs::read(&program).unwrap()),
    );
    let digest = digest.to_string();
    let roll = ["--yes", "roll", "1.1.0", "--url", &url, "--sha256", &digest];
    let refused = run_cli(&cluster, "n1", &roll).await;
    assert_prints(
        &refused.stderr,
        &["roll an archive of the release directory"],
    );
    assert_eq!(marker_contents(), ["1.0.0"; 3]);

    // With a release source configured, `roll` needs only the version.
    let digest = Digest::of(&fs::read(&archive).unwrap());
    let sums = format!("{digest}  aegis-1.1.0.tar.gz\n");
    fs::write(origin.path("SHA256SUMS"), sums).unwrap();
    let source = origin.url("aegis-{version}.tar.gz");
    let set = ["--yes", "cluster", "set", "--release-source", &source];
    run_cli_ok(&cluster, "n1", &set).await;
    let roll = ["--yes", "roll", "1.1.0"];
    run_plan_ok(&cluster, "n2", &roll).await;
    assert_eq!(marker_contents(), ["1.1.0"; 3]);
    run_cli_ok(&cluster, "n3", &["--yes", "rollback"]).await;
    assert_eq!(marker_contents(), ["1.0.0"; 3]);
}

/// The origin is down, one host already has the release, and another has a corrupt file under the
/// same digest.
#[tokio::test(flavor = "multi_thread")]
async fn peer_fetch_skips_corrupt_copy_while_origin_is_down() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let origin = cluster.origin.take().unwrap();
    let program = origin.path("program");
    let recipe = Recipe::healthy("1.1.0");
    recipe.build(&reference_node(), &program).await.unwrap();
    let intact = fs::read(&program).unwrap();
    let (url, digest) = (origin.url("program"), Digest::of(&intact).to_string());
    let mut corrupt = intact.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    for (host, bytes) in [(2, &intact), (1, &corrupt)] {
        let artifacts = cluster.hosts[host].directory.join("updater/artifacts");
        fs::write(artifacts.join(&digest), bytes).unwrap();
    }
    origin.stop().await;
    let roll = ["--yes", "roll", "1.1.0", "--url", &url, "--sha256", &digest];
    run_plan_ok(&cluster, "n1", &roll).await;
    let installed = |host: usize| fs::read(cluster.hosts[host].install_path()).unwrap();
    assert!((0..3).all(|host| installed(host) == intact));
}
