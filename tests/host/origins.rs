//! Tests downloads from realistic origins: release pages, redirects to object stores, proxies and
//! private CAs. Also tests resumed downloads, `SHA256SUMS` files and error messages.
//!
//! The strings `horse` and `battery` stand for secrets, which must not reach an error message or
//! another server.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_release::{
    BinaryError, Client, FetchConfig, Limits, download_binary, published_digest,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_server::testing::Certificate;
use aegis_updates_testbed::support::origin::{Mode, Origin};
use aegis_updates_testbed::support::paced_clock::pace_clock;
use aegis_updates_testbed::support::ports::lease;
use aegis_updates_testbed::support::programs::assert_contains;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::tls;

const FILE: &[u8] = b"a release";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Downloads `FILE` from `url` with this URL allowlist, and returns the bytes.
async fn fetch(allowed: &[&str], config: &FetchConfig, url: &str) -> Result<Vec<u8>, BinaryError> {
    let directory = tempfile::tempdir().unwrap();
    let client = Client::new(Origins::parse(allowed).unwrap(), config, CONNECT_TIMEOUT)?;
    let (expected, limits) = (Digest::of(FILE), Limits::default());
    let downloaded = download_binary(&client, url, directory.path(), &expected, &limits).await?;
    Ok(fs::read(downloaded.path).unwrap())
}

/// Expects the download to fail. Returns the error as `code: message`, and whether the host would
/// retry. The time limit is on the paused clock.
async fn fetch_error(allowed: &[&str], config: &FetchConfig, url: &str) -> (String, bool) {
    let started = Instant::now();
    let error = fetch(allowed, config, url).await.unwrap_err();
    assert!(started.elapsed() < Duration::from_secs(8), "{error}");
    let message = format!("{}: {error}", error.code());
    (message, error.is_worth_a_retry())
}

/// Starts an HTTPS server that always sends this response, and returns its URL.
async fn serve_tls((pem, key): (PathBuf, PathBuf), response: String) -> String {
    let acceptor = Certificate::read(&pem, &key).unwrap().acceptor().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/a", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        }
    });
    url
}

/// Returns a configuration that trusts the certificates in this file.
fn trusting(path: &Path) -> FetchConfig {
    FetchConfig {
        ca_file: Some(path.to_owned()),
        ..FetchConfig::default()
    }
}

#[tokio::test(start_paused = true)]
async fn redirect_requires_allowlist_and_drops_credentials() {
    pace_clock();
    // The release page needs a token, and redirects to a signed URL on an object store.
    let (page, store) = (Origin::start().await, Origin::start().await);
    let signed_url = store.serve("asset?sig=horse", FILE.to_vec(), Mode::Normal);
    let url = page.serve("v1/server", Vec::new(), Mode::Redirect(signed_url));
    let allowed_urls = [page.url(""), store.url("")];
    let directory = tempfile::tempdir().unwrap();
    let headers = directory.path().join("headers");
    fs::write(
        &headers,
        format!("{} Authorization: Bearer battery\n", page.url("")),
    )
    .unwrap();
    let config = FetchConfig {
        headers_file: Some(headers),
        ..FetchConfig::default()
    };
    let fetched = fetch(&[&allowed_urls[0], &allowed_urls[1]], &config, &url).await;
    assert_eq!(fetched.unwrap(), FILE);
    assert!(page.request_heads().contains("battery") && !store.request_heads().contains("battery"));

    // If the store is not in the allowlist, the error suggests adding it and hides the signature.
    let (text, retryable) = fetch_error(&[&allowed_urls[0]], &config, &url).await;
    let command = format!(
        "`aegis-updates cluster set --url-allow {}`",
        allowed_urls.join(",")
    );
    assert!(text.ends_with(&command), "{text}");
    assert!(text.starts_with("redirect_refused: "), "{text}");
    assert!(
        text.contains("/asset?…") && !text.contains("horse") && !retryable,
        "{text}"
    );
    assert_eq!(
        store.request_count("asset?sig=horse"),
        1,
        "a URL outside the allowlist is not requested"
    );
}

/// The operator gave the URL of the release page instead of the URL of a file on it.
#[tokio::test(start_paused = true)]
async fn html_page_is_rejected() {
    pace_clock();
    let origin = Origin::start().await;
    let page = b"\n\n<!DOCTYPE html>\n<html>".to_vec();
    let url = origin.serve("releases/tag/v1.1.0", page, Mode::Normal);
    let (text, retryable) = fetch_error(&["http://"], &FetchConfig::default(), &url).await;
    assert!(text.contains("returned a web page") && !retryable, "{text}");
}

#[tokio::test(start_paused = true)]
async fn redirect_from_https_to_http_is_rejected() {
    pace_clock();
    let directory = tempfile::tempdir().unwrap();
    let plain = Origin::start().await;
    let file = plain.serve("server", FILE.to_vec(), Mode::Normal);
    let response = format!("HTTP/1.1 302 Found\r\nlocation: {file}\r\ncontent-length: 0\r\n\r\n");
    let page = tls::create_certificate(directory.path(), "page", &[]);
    let config = trusting(&page.0);
    let url = serve_tls(page, response).await;
    let (text, _) = fetch_error(&["https://", "http://"], &config, &url).await;
    assert!(
        text.starts_with("redirect_refused: ") && text.contains("must not downgrade to HTTP"),
        "{text}"
    );
    assert_eq!(plain.request_count("server"), 0);
}

#[tokio::test(start_paused = true)]
async fn missing_content_length_is_accepted() {
    pace_clock();
    let origin = Origin::start().await;
    let url = origin.serve("server", FILE.to_vec(), Mode::NoLength);
    let allowed = ["http://"];
    let client = Client::new(
        Origins::parse(allowed).unwrap(),
        &FetchConfig::default(),
        CONNECT_TIMEOUT,
    );
    assert_eq!(client.unwrap().size(&url).await.unwrap(), None);
    assert_eq!(
        fetch(&allowed, &FetchConfig::default(), &url)
            .await
            .unwrap(),
        FILE
    );
}

#[tokio::test(start_paused = true)]
async fn interrupted_download_resumes() {
    pace_clock();
    let origin = Origin::start().await;
    let serve_with = |mode| origin.serve("server", FILE.to_vec(), mode);
    let allowed = ["http://"];
    let url = serve_with(Mode::DisconnectsAfter(3));
    let result = fetch(&allowed, &FetchConfig::default(), &url).await;
    assert_eq!(result.unwrap(), FILE);
    assert_eq!(origin.request_count("server"), FILE.len().div_ceil(3));
    assert!(origin.request_heads().contains("range: bytes=6-"));
    // The download fails if an attempt makes no progress or the server starts from the beginning
    // again.
    for mode in [Mode::DisconnectsAfter(0), Mode::Truncated] {
        let url = serve_with(mode);
        let (message, retryable) = fetch_error(&allowed, &FetchConfig::default(), &url).await;
        assert!(
            message.contains("read the response from") && retryable,
            "{message}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn digest_is_read_from_sha256sums() {
    pace_clock();
    let origin = Origin::start().await;
    let url = origin.serve("v1/server", FILE.to_vec(), Mode::Normal);
    let client = |allowed: &str| {
        let allowed = Origins::parse([allowed]).unwrap();
        Client::new(allowed, &FetchConfig::default(), CONNECT_TIMEOUT).unwrap()
    };
    // Without a `SHA256SUMS` file beside the release, the lookup fails.
    let missing_file_error = published_digest(&client("http://"), &url)
        .await
        .unwrap_err();
    assert!(
        missing_file_error
            .to_string()
            .contains("SHA256SUMS returned HTTP status 404"),
        "{missing_file_error}"
    );

    let list = format!(
        "{}  server-arm\n{} *server\n",
        Digest::of(b"arm"),
        Digest::of(FILE)
    );
    origin.serve("v1/SHA256SUMS", list.into_bytes(), Mode::Normal);
    let published = published_digest(&client("http://"), &url).await.unwrap();
    assert_eq!(published, Digest::of(FILE));
    // The lookup also fails for a file that is not listed, and for a URL outside the allowlist.
    let unlisted_result =
        published_digest(&client("http://"), &url.replace("server", "client")).await;
    assert!(
        unlisted_result
            .unwrap_err()
            .to_string()
            .contains("has no digest for")
    );
    let not_allowed_error = published_digest(&client("https://"), &url)
        .await
        .unwrap_err();
    assert!(
        not_allowed_error.to_string().contains("--url-allow"),
        "{not_allowed_error}"
    );

    // The checksum file has a size limit, because a client is waiting for the response.
    origin.serve("v1/SHA256SUMS", vec![b'a'; 2 << 20], Mode::Normal);
    let too_large_error = published_digest(&client("http://"), &url)
        .await
        .unwrap_err();
    assert!(
        too_large_error
            .to_string()
            .contains("larger than the limit"),
        "{too_large_error}"
    );
}

#[tokio::test(start_paused = true)]
async fn download_uses_proxy_and_private_ca() {
    pace_clock();
    let proxy = Origin::start().await;
    proxy.serve("server", FILE.to_vec(), Mode::Normal);
    let allowed = ["http://", "https://"];
    let proxy_config = FetchConfig {
        proxy: Some(format!("http://admin:horse@{}", proxy.address())),
        ..FetchConfig::default()
    };
    let url = "http://releases.invalid/server";
    assert_eq!(fetch(&allowed, &proxy_config, url).await.unwrap(), FILE);
    assert!(
        proxy
            .request_heads()
            .contains("GET http://releases.invalid/server")
    );
    assert!(
        proxy
            .request_heads()
            .to_lowercase()
            .contains("proxy-authorization: basic")
    );
    // The stub proxy responds to CONNECT with 404.
    let (text, retryable) =
        fetch_error(&allowed, &proxy_config, "https://releases.invalid/server").await;
    let expected = format!(
        "the proxy {} did not open a tunnel to releases.invalid",
        proxy.address()
    );
    assert!(text.contains(&expected) && !retryable, "{text}");
    proxy.serve("server", Vec::new(), Mode::Status(407));
    let (text, _) = fetch_error(&allowed, &proxy_config, url).await;
    assert_contains(&text, &["returned HTTP status 407", "origins.proxy"]);
    assert!(!text.contains("horse"), "{text}");

    // A certificate from a private CA, or a self-signed one, is trusted only through `ca_file`.
    let directory = tempfile::tempdir().unwrap();
    let length = FILE.len();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\na release");
    let (ca, ca_key) = tls::create_certificate(directory.path(), "ca", &[]);
    let ca_arguments = [
        ["-CA", ca.to_str().unwrap()],
        ["-CAkey", ca_key.to_str().unwrap()],
        ["-subj", "/CN=releases"],
        ["-addext", "subjectAltName=IP:127.0.0.1"],
        ["-addext", "basicConstraints=critical,CA:FALSE"],
    ];
    let private = tls::create_certificate(directory.path(), "private", ca_arguments.as_flattened());
    let self_signed = tls::create_certificate(directory.path(), "own", &[]);
    for (trusted_file, served) in [(ca, private), (self_signed.0.clone(), self_signed)] {
        let url = serve_tls(served, response.clone()).await;
        let fetched = fetch(&allowed, &trusting(&trusted_file), &url).await;
        assert_eq!(fetched.unwrap(), FILE);
        let (text, retryable) = fetch_error(&allowed, &FetchConfig::default(), &url).await;
        assert!(text.contains("origins.ca_file") && !retryable, "{text}");
    }
    let missing = trusting(&directory.path().join("absent.pem"));
    let (text, _) = fetch_error(&allowed, &missing, "https://127.0.0.1:1/a").await;
    assert_contains(&text, &[" `origins.ca_file`: ", "absent.pem"]);
}

#[tokio::test(start_paused = true)]
async fn each_download_failure_has_a_specific_message() {
    pace_clock();
    let origin = Origin::start().await;
    let closed = lease();
    let closed_url = format!("http://{}/a", closed.address());
    let file = |name: &str, mode| origin.serve(name, Vec::new(), mode);
    // The label is too long for DNS, so the lookup fails in the same way without a name server.
    let unknown_host = format!("nowhere.{}.invalid", "x".repeat(64));
    for (url, expected_text, retryable) in [
        (
            format!("http://{unknown_host}/a?sig=horse"),
            "failed to resolve nowhere.",
            false,
        ),
        (closed_url, "refused the connection", true),
        (
            file("silent", Mode::Unresponsive),
            "did not respond within 3s",
            true,
        ),
        (
            file("403?sig=horse", Mode::Status(403)),
            "returned HTTP status 403; set `origins.headers_file` if the server requires a token",
            false,
        ),
        (
            file("404", Mode::Status(404)),
            "returned HTTP status 404; check the version and file name",
            false,
        ),
        (
            file("loop", Mode::Redirect("/loop".to_owned())),
            "more than 5 times",
            false,
        ),
    ] {
        let (text, is_retryable) = fetch_error(&["http://"], &FetchConfig::default(), &url).await;
        assert!(
            text.contains(expected_text) && !text.contains("horse"),
            "{text}"
        );
        assert_eq!(is_retryable, retryable, "{text}");
    }
}
