//! Tests archives and checksum files that real tools wrote, and origins that are slow or limit
//! their request rate.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_release::archive::select_binary;
use aegis_updates_host_release::{
    BinaryError, Client, FetchConfig, Limits, download_binary, published_digest,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::support::origin::{Mode, Origin};
use aegis_updates_testbed::support::paced_clock::pace_clock;
use aegis_updates_testbed::support::prerequisites::require_program;
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::time::Instant;

const TAR_FORMS: [&str; 6] = [
    "tar -cf - database dbctl",
    "tar -S --format=gnu -cf - dbctl database",
    "tar -S --format=pax -cf - database dbctl",
    "mv database db-1; ln -s db-1 database; tar -cf - database dbctl db-1",
    "ln database db-1; tar -cf - db-1 database dbctl",
    "cat database",
];
const COMPRESSORS: [&str; 6] = [
    "gzip -1",
    "gzip -1 | gzip -1",
    "xz -0",
    "bzip2 -1",
    "zstd -q",
    "pzstd -q -p2",
];

/// Runs `pipeline` in a directory with a sparse binary `database` and another binary. Returns its
/// output and the digest of `database`.
fn pack(pipeline: &str, random: &mut Random) -> (Vec<u8>, Digest) {
    let directory = tempfile::tempdir().unwrap();
    let [hole, tail] = [(); 2].map(|()| random.between(8_192, 200_000));
    let script = format!(
        "cp /bin/true dbctl; cp /bin/true database; truncate -s +{hole} database; echo data >> database
        truncate -s +{tail} database; {pipeline}"
    );
    let output = Command::new("bash")
        .args(["-eo", "pipefail", "-c", &script])
        .current_dir(&directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    (
        output.stdout,
        Digest::of(&fs::read(directory.path().join("database")).unwrap()),
    )
}

fn selected_digest(archive: &[u8]) -> Result<Digest, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, archive).unwrap();
    let selected = select_binary(&File::open(&file).unwrap(), Path::new("database"));
    selected
        .map(|(_, digest)| digest)
        .map_err(|error| error.to_string())
}

#[test]
#[ignore = "needs xz, bzip2 and zstd: cargo xtask test --real"]
fn every_archive_form_yields_the_binary_and_damage_never_panics() {
    for program in ["xz", "bzip2", "zstd", "pzstd"] {
        require_program(program);
    }
    let mut random = Random::new(1);
    for form in TAR_FORMS {
        for compressor in COMPRESSORS {
            let pipeline = format!("{form} | {compressor}");
            let (mut archive, digest) = pack(&pipeline, &mut random);
            assert_eq!(selected_digest(&archive), Ok(digest), "{pipeline}");
            archive.truncate(random.between(1, archive.len() as u64 / 4) as usize);
            assert_ne!(selected_digest(&archive), Ok(digest), "{pipeline}");
        }
    }
    // Uncompressed, so that the damage reaches the headers and the sparse map.
    for form in &TAR_FORMS[1..3] {
        let (archive, _) = pack(form, &mut random);
        for _ in 0..100 {
            let mut damaged = archive.clone();
            damaged[random.between(0, 2_047) as usize] = *random.pick(b"09\n\0-").unwrap();
            let _ = selected_digest(&damaged);
        }
    }
}

fn client(url: &str) -> Client {
    Client::new(
        Origins::parse([url]).unwrap(),
        &FetchConfig::default(),
        Duration::from_secs(2),
    )
    .unwrap()
}

#[tokio::test(start_paused = true)]
async fn checksum_is_found_in_any_combination_of_name_form_and_encoding() {
    pace_clock();
    let (origin, mut random) = (Origin::start().await, Random::new(2));
    let client = client(&origin.url(""));
    for round in 0..150 {
        let (name, encoded) = *random
            .pick(&[
                ("db", "db"),
                ("db+5.tar.gz", "db%2B5.tar.gz"),
                ("my db", "my%20db"),
            ])
            .unwrap();
        let list = [
            "SHA256SUMS",
            "SHA256SUMS.txt",
            "checksums.txt",
            &format!("{encoded}.sha256"),
        ]
        .map(str::to_owned);
        let form = *random
            .pick(&["D  N", "D *./N", "SHA256 (N) = D", "SHA2-256(N)= D"])
            .unwrap();
        let line = |name: &str| {
            form.replace('N', name)
                .replace('D', &Digest::of(name.as_bytes()).to_string())
        };
        let text = [
            line(&format!("{name}.sig")),
            line(name),
            line(&format!("old-{name}")),
        ]
        .join(random.pick(&["\n", "\r\n"]).unwrap());
        let marked = format!("\u{feff}{text}");
        let encodings = [
            text.into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into_bytes(),
        ];
        let path = format!("{round}/{}", random.pick(&list).unwrap());
        origin.serve(
            &path,
            random.pick(&encodings).unwrap().clone(),
            Mode::Normal,
        );
        let found = published_digest(&client, &origin.url(&format!("{round}/{encoded}"))).await;
        assert_eq!(
            found.ok(),
            Some(Digest::of(name.as_bytes())),
            "{path}: {form}"
        );
        if path.ends_with(".txt") {
            let other = published_digest(&client, &origin.url(&format!("{round}/other"))).await;
            assert!(
                matches!(other, Err(BinaryError::NotPublished { .. })),
                "{other:?}"
            );
        }
        assert!(
            published_digest(&client, &origin.url(&format!("{round}/unlisted")))
                .await
                .is_err()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn download_waits_for_retry_after_and_identifies_itself() {
    pace_clock();

    // The delay is longer than the default, so a client that ignores the header retries too early.
    for status in [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
    ] {
        for retry_after in ["2", "Thu, 01 Jan 2026 00:00:02 GMT"] {
            let (result, requests) = download_rate_limited(status, retry_after, 1).await;
            result.unwrap();
            assert_eq!(requests.len(), 2);
            let waited = requests[1] - requests[0];
            assert_eq!(waited.as_secs(), 2, "{status}, {retry_after}: {waited:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn download_fails_on_a_long_or_repeated_retry_after() {
    pace_clock();
    for (retry_after, request_count) in [("21", 1), ("0", 4)] {
        let (result, requests) =
            download_rate_limited(StatusCode::TOO_MANY_REQUESTS, retry_after, 10).await;
        assert!(
            matches!(result, Err(BinaryError::OriginRefused { status: 429, .. })),
            "{result:?}"
        );
        assert_eq!(requests.len(), request_count, "{retry_after}");
    }
}

/// Downloads from an origin that requires a user agent, and responds to the first `rejections`
/// requests with `status`. Returns the result and the time of each request.
async fn download_rate_limited(
    status: StatusCode,
    retry_after: &'static str,
    rejections: usize,
) -> (Result<(), BinaryError>, Vec<Instant>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = requests.clone();
    let respond = async move |headers: HeaderMap| {
        let mut recorded = recorded.lock().unwrap();
        recorded.push(Instant::now());
        let status = match headers.get("user-agent") {
            None => StatusCode::FORBIDDEN,
            Some(_) if recorded.len() > rejections => StatusCode::OK,
            Some(_) => status,
        };
        let date = ("date", "Thu, 01 Jan 2026 00:00:00 GMT");
        (status, [date, ("retry-after", retry_after)], "a release")
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().route("/db", get(respond))).into_future());
    let (directory, digest) = (tempfile::tempdir().unwrap(), Digest::of(b"a release"));
    let (url, limits) = (format!("{origin}db"), Limits::default());
    let result = download_binary(&client(&origin), &url, directory.path(), &digest, &limits).await;
    (result.map(drop), requests.lock().unwrap().clone())
}
