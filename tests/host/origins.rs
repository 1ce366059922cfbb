//! Tests downloads from realistic origins: release pages, redirects to object stores, proxies and
//! private CAs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::origins::Origins;
use aegis_updates_host::binary::{Client, Error, Limits, Reach, download_binary, published_digest};
use aegis_updates_server::http::transport::certificate::Certificate;
use aegis_updates_testbed::support::origin::{Mode, Origin};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::trust;

const FILE: &[u8] = b"a release";
const CONNECT: Duration = Duration::from_secs(2);

async fn fetch(allowed: &[&str], reach: &Reach, url: &str) -> Result<Vec<u8>, Error> {
    let directory = tempfile::tempdir().unwrap();
    let client = Client::new(Origins::parse(allowed).unwrap(), reach, CONNECT)?;
    let (expected, limits) = (Digest::of(FILE), Limits::default());
    let done = download_binary(&client, url, directory.path(), &expected, &limits).await?;
    Ok(fs::read(done.path).unwrap())
}

/// Expects the download to fail. Returns the error as `code: message`, and whether the host would
/// retry.
async fn refused(allowed: &[&str], reach: &Reach, url: &str) -> (String, bool) {
    let begun = Instant::now();
    let error = fetch(allowed, reach, url).await.unwrap_err();
    assert!(begun.elapsed() < Duration::from_secs(8), "{error}");
    let told = format!("{}: {error}", error.code());
    (told, error.is_worth_a_retry())
}

/// Starts an HTTPS server that always sends this response, and returns its URL.
async fn over_tls((pem, key): (PathBuf, PathBuf), answer: String) -> String {
    let acceptor = Certificate::read(&pem, &key).unwrap().acceptor().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/a", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        }
    });
    url
}

fn trusting(path: &Path) -> Reach {
    Reach {
        ca_file: Some(path.to_owned()),
        ..Reach::default()
    }
}

#[tokio::test]
async fn release_page_leads_to_a_store_that_the_list_covers() {
    let (page, store) = (Origin::start().await, Origin::start().await);
    let signed = store.offer("asset?sig=horse", FILE.to_vec(), Mode::Honest);
    let url = page.offer("v1/server", Vec::new(), Mode::Redirect(signed));
    let both = [page.url(""), store.url("")];
    let directory = tempfile::tempdir().unwrap();
    let headers = directory.path().join("headers");
    fs::write(
        &headers,
        format!("{} Authorization: Bearer battery\n", page.url("")),
    )
    .unwrap();
    let reach = Reach {
        headers_file: Some(headers),
        ..Reach::default()
    };
    let fetched = fetch(&[&both[0], &both[1]], &reach, &url).await;
    assert_eq!(fetched.unwrap(), FILE);
    assert!(page.heard().contains("battery") && !store.heard().contains("battery"));

    let (text, again) = refused(&[&both[0]], &reach, &url).await;
    let command = format!("`aegis-updates cluster set --url-allow {}`", both.join(","));
    assert!(text.ends_with(&command), "{text}");
    assert!(text.starts_with("redirect_refused: "), "{text}");
    assert!(
        text.contains("/asset?…") && !text.contains("horse") && !again,
        "{text}"
    );
    assert_eq!(
        store.reads("asset?sig=horse"),
        1,
        "a URL outside the allowlist is not requested"
    );
}

/// The operator gave the URL of the release page instead of the URL of a file on it.
#[tokio::test]
async fn release_page_is_told_from_a_release() {
    let origin = Origin::start().await;
    let page = b"\n\n<!DOCTYPE html>\n<html>".to_vec();
    let url = origin.offer("releases/tag/v1.1.0", page, Mode::Honest);
    let (text, again) = refused(&["http://"], &Reach::default(), &url).await;
    assert!(text.contains("returned a web page") && !again, "{text}");
}

#[tokio::test]
async fn release_page_may_not_give_up_encryption() {
    let directory = tempfile::tempdir().unwrap();
    let plain = Origin::start().await;
    let file = plain.offer("server", FILE.to_vec(), Mode::Honest);
    let answer = format!("HTTP/1.1 302 Found\r\nlocation: {file}\r\ncontent-length: 0\r\n\r\n");
    let page = trust::make(directory.path(), "page", &[]);
    let reach = trusting(&page.0);
    let url = over_tls(page, answer).await;
    let (text, _) = refused(&["https://", "http://"], &reach, &url).await;
    assert!(
        text.starts_with("redirect_refused: ") && text.contains("must not downgrade to HTTP"),
        "{text}"
    );
    assert_eq!(plain.reads("server"), 0);
}

#[tokio::test]
async fn no_length_is_an_unknown_size_and_no_error() {
    let origin = Origin::start().await;
    let url = origin.offer("server", FILE.to_vec(), Mode::NoLength);
    let allowed = ["http://"];
    let client = Client::new(Origins::parse(allowed).unwrap(), &Reach::default(), CONNECT);
    assert_eq!(client.unwrap().size(&url).await.unwrap(), None);
    assert_eq!(
        fetch(&allowed, &Reach::default(), &url).await.unwrap(),
        FILE
    );
}

#[tokio::test]
async fn what_breaks_off_goes_on_where_it_ended() {
    let origin = Origin::start().await;
    let begin = |mode| origin.offer("server", FILE.to_vec(), mode);
    let allowed = ["http://"];
    let url = begin(Mode::BreaksOff(3));
    let whole = fetch(&allowed, &Reach::default(), &url).await;
    assert_eq!(whole.unwrap(), FILE);
    assert_eq!(origin.reads("server"), FILE.len().div_ceil(3));
    assert!(origin.heard().contains("range: bytes=6-"));
    // The download fails if an attempt makes no progress or the server starts from the beginning
    // again.
    for mode in [Mode::BreaksOff(0), Mode::EndsShort] {
        let url = begin(mode);
        let (why, again) = refused(&allowed, &Reach::default(), &url).await;
        assert!(why.contains("read the response from") && again, "{why}");
    }
}

#[tokio::test]
async fn sha256sums_beside_the_file_say_its_digest() {
    let origin = Origin::start().await;
    let url = origin.offer("v1/server", FILE.to_vec(), Mode::Honest);
    let client = |allowed: &str| {
        let allowed = Origins::parse([allowed]).unwrap();
        Client::new(allowed, &Reach::default(), CONNECT).unwrap()
    };
    let absent = published_digest(&client("http://"), &url)
        .await
        .unwrap_err();
    assert!(
        absent
            .to_string()
            .contains("SHA256SUMS returned HTTP status 404"),
        "{absent}"
    );

    let list = format!(
        "{}  server-arm\n{} *server\n",
        Digest::of(b"arm"),
        Digest::of(FILE)
    );
    origin.offer("v1/SHA256SUMS", list.into_bytes(), Mode::Honest);
    let published = published_digest(&client("http://"), &url).await.unwrap();
    assert_eq!(published, Digest::of(FILE));
    let unnamed = published_digest(&client("http://"), &url.replace("server", "client")).await;
    assert!(
        unnamed
            .unwrap_err()
            .to_string()
            .contains("has no digest for")
    );
    let elsewhere = published_digest(&client("https://"), &url)
        .await
        .unwrap_err();
    assert!(elsewhere.to_string().contains("--url-allow"), "{elsewhere}");

    // The checksum file has a size limit, because a client is waiting for the response.
    origin.offer("v1/SHA256SUMS", vec![b'a'; 2 << 20], Mode::Honest);
    let endless = published_digest(&client("http://"), &url)
        .await
        .unwrap_err();
    assert!(
        endless.to_string().contains("larger than the limit"),
        "{endless}"
    );
}

#[tokio::test]
async fn proxy_and_private_ca_are_for_origins() {
    let proxy = Origin::start().await;
    proxy.offer("server", FILE.to_vec(), Mode::Honest);
    let allowed = ["http://", "https://"];
    let by_proxy = Reach {
        proxy: Some(format!("http://admin:horse@{}", proxy.address())),
        ..Reach::default()
    };
    let url = "http://releases.invalid/server";
    assert_eq!(fetch(&allowed, &by_proxy, url).await.unwrap(), FILE);
    assert!(proxy.heard().contains("GET http://releases.invalid/server"));
    assert!(
        proxy
            .heard()
            .to_lowercase()
            .contains("proxy-authorization: basic")
    );
    // The stub proxy responds to CONNECT with 404.
    let (text, again) = refused(&allowed, &by_proxy, "https://releases.invalid/server").await;
    let expected = format!(
        "the proxy {} did not open a tunnel to releases.invalid",
        proxy.address()
    );
    assert!(text.contains(&expected) && !again, "{text}");
    proxy.offer("server", Vec::new(), Mode::Status(407));
    let (text, _) = refused(&allowed, &by_proxy, url).await;
    assert!(
        text.contains("returned HTTP status 407") && text.contains("origins.proxy"),
        "{text}"
    );
    assert!(!text.contains("horse"), "{text}");

    let directory = tempfile::tempdir().unwrap();
    let length = FILE.len();
    let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\na release");
    let (ca, ca_key) = trust::make(directory.path(), "ca", &[]);
    let signed = [
        ["-CA", ca.to_str().unwrap()],
        ["-CAkey", ca_key.to_str().unwrap()],
        ["-subj", "/CN=releases"],
        ["-addext", "subjectAltName=IP:127.0.0.1"],
        ["-addext", "basicConstraints=critical,CA:FALSE"],
    ];
    let private = trust::make(directory.path(), "private", signed.as_flattened());
    let own = trust::make(directory.path(), "own", &[]);
    for (named, served) in [(ca, private), (own.0.clone(), own)] {
        let url = over_tls(served, answer.clone()).await;
        let fetched = fetch(&allowed, &trusting(&named), &url).await;
        assert_eq!(fetched.unwrap(), FILE);
        let (text, again) = refused(&allowed, &Reach::default(), &url).await;
        assert!(text.contains("origins.ca_file") && !again, "{text}");
    }
    let missing = trusting(&directory.path().join("absent.pem"));
    let (text, _) = refused(&allowed, &missing, "https://127.0.0.1:1/a").await;
    assert!(
        text.contains(" `origins.ca_file`: ") && text.contains("absent.pem"),
        "{text}"
    );
}

#[tokio::test]
async fn proxy_and_private_ca_each_cause_has_its_own_words() {
    let origin = Origin::start().await;
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nobody = format!("http://{}/a", closed.local_addr().unwrap());
    drop(closed);
    let file = |name: &str, mode| origin.offer(name, Vec::new(), mode);
    for (url, words, again) in [
        (
            "http://nowhere.invalid/a?sig=horse".to_owned(),
            "failed to resolve nowhere.invalid",
            false,
        ),
        (nobody, "refused the connection", true),
        (
            file("silent", Mode::Silent),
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
        let (text, tried) = refused(&["http://"], &Reach::default(), &url).await;
        assert!(text.contains(words) && !text.contains("horse"), "{text}");
        assert_eq!(tried, again, "{text}");
    }
}
