//! Tests binary downloads from working, broken and malicious origins, from `file://` URLs, and from
//! other members.

use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host::testing::{FetchTarget, fetch_from_peer};
use aegis_updates_host_release::{
    BinaryError, Client, Downloaded, FetchConfig, Limits, download_binary,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_testbed::support::origin::{Mode, Origin};
use aegis_updates_testbed::support::paced_clock::pace_clock;

use crate::fake_cluster::FakeCluster;

const SIZE: usize = 300_000;

/// Returns the content of the test binary.
fn bytes() -> Vec<u8> {
    (0..SIZE).map(|number| (number % 251) as u8).collect()
}

/// Allows 1 MiB per file, and more time than any download needs.
fn limits() -> Limits {
    Limits {
        size_max: 1 << 20,
        slowest_rate: 64 << 10,
        window: Duration::from_secs(60),
        deadline: Duration::from_secs(120),
    }
}

/// Requires 64 KiB/s over each 500 ms window. For downloads that are meant to be too slow.
fn strict_limits() -> Limits {
    Limits {
        window: Duration::from_millis(500),
        ..limits()
    }
}

/// Builds a download client with this URL allowlist.
fn client(allowed: &[&str]) -> Client {
    let origins = Origins::parse(allowed).unwrap();
    Client::new(origins, &FetchConfig::default(), Duration::from_secs(5)).unwrap()
}

/// Downloads the test binary, allowing only `http://` URLs.
async fn fetch(url: &str, directory: &Path, limits: &Limits) -> Result<Downloaded, BinaryError> {
    let client = client(&["http://127.0.0.1/", "http://"]);
    download_binary(&client, url, directory, &Digest::of(&bytes()), limits).await
}

/// Counts the completed downloads, which are the files named by a digest.
fn count_downloads(directory: &Path) -> usize {
    let entries = fs::read_dir(directory).unwrap();
    entries
        .filter(|entry| entry.as_ref().unwrap().file_name().len() == 64)
        .count()
}

#[tokio::test(start_paused = true)]
async fn download_is_cached_by_digest() {
    pace_clock();
    let origin = Origin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let url = origin.serve("server", bytes(), Mode::Normal);
    let first = fetch(&url, directory.path(), &limits()).await.unwrap();
    assert_eq!((first.size, first.fetched), (SIZE as u64, true));
    assert_eq!(
        first.path,
        directory.path().join(Digest::of(&bytes()).to_string())
    );
    assert_eq!(fs::read(&first.path).unwrap(), bytes());
    let cached = fetch(&url, directory.path(), &limits()).await.unwrap();
    assert_eq!((cached.path, cached.fetched), (first.path.clone(), false));
    assert_eq!(origin.request_count("server"), 1);

    // A corrupt cached file is downloaded again.
    let mut damaged = bytes();
    damaged[SIZE / 2] ^= 1;
    fs::write(&first.path, damaged).unwrap();
    assert!(
        fetch(&url, directory.path(), &limits())
            .await
            .unwrap()
            .fetched
    );
    assert_eq!(fs::read(&first.path).unwrap(), bytes());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn bad_responses_leave_no_completed_file() {
    pace_clock();
    let origin = Origin::start().await;
    type Check = fn(&BinaryError) -> bool;
    // Each case has a file name, the origin's behavior, the expected error code and a check of the
    // error.
    let cases: Vec<(&str, Mode, &str, Check)> = vec![
        ("404", Mode::Status(404), "origin_refused", |error| {
            matches!(error, BinaryError::OriginRefused { status: 404, .. })
                && !error.is_worth_a_retry()
        }),
        ("500", Mode::Status(500), "origin_refused", |error| {
            matches!(error, BinaryError::OriginRefused { status: 500, .. })
                && error.is_worth_a_retry()
        }),
        ("short", Mode::Truncated, "origin_unreachable", |error| {
            matches!(error, BinaryError::Origin { .. })
        }),
        ("endless", Mode::Endless, "download_too_large", |error| {
            matches!(error, BinaryError::TooLarge { .. })
        }),
        (
            "drip",
            Mode::Drip(Duration::from_millis(20)),
            "download_too_slow",
            |error| matches!(error, BinaryError::TooSlow { .. }),
        ),
        ("silent", Mode::Unresponsive, "download_too_slow", |error| {
            matches!(error, BinaryError::TooSlow { received: 0, .. })
        }),
        (
            "loop",
            Mode::Redirect("/loop".to_owned()),
            "redirects_endless",
            |error| {
                matches!(error, BinaryError::TooManyRedirects { .. }) && !error.is_worth_a_retry()
            },
        ),
    ];
    for (name, mode, code, is_expected_error) in cases {
        let directory = tempfile::tempdir().unwrap();
        let url = origin.serve(name, bytes(), mode);
        let limits = if code == "download_too_slow" {
            strict_limits()
        } else {
            limits()
        };
        let error = fetch(&url, directory.path(), &limits).await.unwrap_err();
        assert!(is_expected_error(&error), "{name}: {error:?}");
        assert_eq!(error.code(), code, "{name}");
        assert_eq!(error.class(), Class::StagingFailed, "{name}");
        assert_eq!(count_downloads(directory.path()), 0, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_redirect_within_the_origin_is_followed() {
    pace_clock();
    let origin = Origin::start().await;
    let directory = tempfile::tempdir().unwrap();
    origin.serve("there", bytes(), Mode::Normal);
    let url = origin.serve("here", Vec::new(), Mode::Redirect("/there".to_owned()));
    assert!(
        fetch(&url, directory.path(), &limits())
            .await
            .unwrap()
            .fetched
    );
}

#[tokio::test(start_paused = true)]
async fn changed_content_fails_digest_check() {
    pace_clock();
    let origin = Origin::start().await;
    let first = tempfile::tempdir().unwrap();
    let second = tempfile::tempdir().unwrap();
    let url = origin.serve("server", bytes(), Mode::ChangesContent);
    fetch(&url, first.path(), &limits()).await.unwrap();
    let error = fetch(&url, second.path(), &limits()).await.unwrap_err();
    assert_eq!(error.code(), "digest_mismatch", "{error:?}");
    assert_eq!(fs::read_dir(second.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn oversized_file_is_rejected_before_download() {
    let origin = Origin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let url = origin.serve("server", bytes(), Mode::Normal);
    let small = Limits {
        size_max: SIZE as u64 - 1,
        ..limits()
    };
    let error = fetch(&url, directory.path(), &small).await.unwrap_err();
    assert!(matches!(error, BinaryError::TooLarge { .. }), "{error:?}");

    // Reading this file would exceed the deadline, so it must be rejected by its size alone.
    let huge = Limits {
        size_max: 1 << 40,
        deadline: Duration::from_secs(10),
        ..limits()
    };
    let source_dir = tempfile::tempdir().unwrap();
    let file = fs::File::create(source_dir.path().join("server")).unwrap();
    file.set_len(huge.size_max + 1).unwrap();
    let url = format!("file://{}/server", source_dir.path().display());
    let (client, expected) = (client(&["file://"]), Digest::of(b""));
    let error = download_binary(&client, &url, directory.path(), &expected, &huge).await;
    assert!(
        matches!(error, Err(BinaryError::TooLarge { .. })),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn slow_download_hits_overall_deadline() {
    pace_clock();
    let origin = Origin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let url = origin.serve("server", bytes(), Mode::Drip(Duration::from_millis(5)));
    let lenient = Limits {
        slowest_rate: 1,
        deadline: Duration::from_millis(1500),
        ..strict_limits()
    };
    let error = fetch(&url, directory.path(), &lenient).await.unwrap_err();
    assert!(
        matches!(error, BinaryError::DeadlinePassed { .. }),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn concurrent_download_of_same_artifact_is_rejected() {
    pace_clock();
    let origin = Origin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let slow_url = origin.serve("slow", bytes(), Mode::Unresponsive);
    let normal_url = origin.serve("honest", bytes(), Mode::Normal);
    let limits = limits();
    // The window ends before the client's response timeout of 7.5 s.
    let first_limits = Limits {
        window: Duration::from_secs(5),
        ..strict_limits()
    };
    let first = fetch(&slow_url, directory.path(), &first_limits);
    let second = async {
        aegis_updates_testbed::support::wait::wait_until(
            limits.deadline,
            "the first transfer runs",
            async || origin.request_count("slow") == 1,
        )
        .await;
        fetch(&normal_url, directory.path(), &limits).await
    };
    let (first, second) = tokio::join!(first, second);
    assert!(
        matches!(second, Err(BinaryError::Busy { .. })),
        "{second:?}"
    );
    assert!(
        matches!(first, Err(BinaryError::TooSlow { .. })),
        "{first:?}"
    );
    assert!(
        fetch(&normal_url, directory.path(), &limits)
            .await
            .unwrap()
            .fetched
    );
}

#[tokio::test(start_paused = true)]
async fn file_url_requires_its_own_allowlist_entry() {
    pace_clock();
    let directory = tempfile::tempdir().unwrap();
    let source_dir = tempfile::tempdir().unwrap();
    let file = source_dir.path().join("server");
    fs::write(&file, bytes()).unwrap();
    let url = format!("file://{}", file.display());
    let error = fetch(&url, directory.path(), &limits()).await.unwrap_err();
    assert!(matches!(error, BinaryError::UrlNotAllowed(_)), "{error:?}");
    let directory_client = client(&[&format!("file://{}", source_dir.path().display())]);
    let expected = Digest::of(&bytes());
    let result = download_binary(
        &directory_client,
        &url,
        directory.path(),
        &expected,
        &limits(),
    )
    .await;
    assert_eq!(fs::read(result.unwrap().path).unwrap(), bytes());
    // A device is rejected even if the allowlist covers every path.
    let any_file_client = client(&["file://"]);
    let empty_digest = Digest::of(b"");
    let device = "file:///dev/zero";
    let error = download_binary(
        &any_file_client,
        device,
        directory.path(),
        &empty_digest,
        &limits(),
    )
    .await;
    let error = error.unwrap_err();
    assert_eq!(error.code(), "url_not_allowed", "{error:?}");
}

/// The host tries the other members first, and uses the origin only if none returns the right
/// bytes.
#[tokio::test(start_paused = true)]
async fn member_sending_wrong_bytes_is_skipped() {
    pace_clock();
    let origin = Origin::start().await;
    let url = origin.serve("server", bytes(), Mode::Normal);
    let client = client(&["http://"]);
    let mut wrong = bytes();
    wrong[SIZE - 1] ^= 1;
    let make_sender = |name: &str, bytes: Vec<u8>| (name.parse().unwrap(), bytes);
    // n1 always sends wrong bytes. n2 sends the right bytes in the first case, and wrong ones in
    // the second.
    for (n2_content, origin_reads) in [(bytes(), 0), (wrong.clone(), 1)] {
        let mut cluster = FakeCluster::new();
        cluster.senders = vec![
            make_sender("n1", wrong.clone()),
            make_sender("n2", n2_content),
        ];
        let directory = tempfile::tempdir().unwrap();
        let target = FetchTarget::Binary(Digest::of(&bytes()));
        let limits = limits();
        let download = fetch_from_peer(&cluster, &client, &url, directory.path(), target, &limits);
        assert_eq!(fs::read(download.await.unwrap().path).unwrap(), bytes());
        assert_eq!(origin.request_count("server"), origin_reads);
    }
}

/// `upload://n1` names a binary that an operator uploaded to n1, which has since deleted it. The
/// fetch must try the other members instead of waiting forever, and suggest uploading again with
/// `--file` if none has it.
#[tokio::test(start_paused = true)]
async fn pruned_upload_is_fetched_from_another_member() {
    pace_clock();
    let client = client(&["upload://"]);
    let (target, limits) = (FetchTarget::Binary(Digest::of(&bytes())), limits());
    let mut cluster = FakeCluster::new();
    let directory = tempfile::tempdir().unwrap();
    let fetch = async |cluster: &FakeCluster| {
        let path = directory.path();
        fetch_from_peer(cluster, &client, "upload://n1", path, target, &limits).await
    };
    let message = fetch(&cluster).await.unwrap_err().to_string();
    assert!(message.contains("--file"), "{message}");
    cluster.stored_binaries = vec![("n3".parse().unwrap(), bytes())];
    assert_eq!(
        fs::read(fetch(&cluster).await.unwrap().path).unwrap(),
        bytes()
    );
}
