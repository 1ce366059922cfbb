//! Tests the faulty download origin, a web server for tests that serves files in various broken
//! ways. Each mode must behave as documented when a plain TCP client reads from it.

use std::time::Duration;

use aegis_updates_testbed::support::origin::{Mode, Origin};
use aegis_updates_testbed::support::paced_clock::pace_clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Sends a GET request and returns the response's head and body. Stops reading at EOF, after
/// `limit` bytes or after `time_limit`.
async fn http_get(url: &str, limit: usize, time_limit: Duration) -> (String, Vec<u8>) {
    let (address, path) = url
        .strip_prefix("http://")
        .unwrap()
        .split_once('/')
        .unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream
        .write_all(format!("GET /{path} HTTP/1.1\r\nhost: {address}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let deadline = Instant::now() + time_limit;
    let mut bytes = Vec::new();
    let mut buffer = [0; 8192];
    while bytes.len() < limit {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match tokio::time::timeout(remaining, stream.read(&mut buffer)).await {
            Ok(Ok(count)) if count > 0 => bytes.extend_from_slice(&buffer[..count]),
            _ => break,
        }
    }
    let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else {
        return (String::new(), bytes);
    };
    let body = bytes.split_off(end + 4);
    (String::from_utf8(bytes).unwrap(), body)
}

const LONG_TIMEOUT: Duration = Duration::from_secs(10);
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

#[tokio::test(start_paused = true)]
async fn each_origin_mode_behaves_as_documented() {
    pace_clock();
    let origin = Origin::start().await;
    let file: Vec<u8> = (0..100_000_u32).map(|number| number as u8).collect();
    let serve_file = |name: &str, mode: Mode| origin.serve(name, file.clone(), mode);

    let url = serve_file("honest", Mode::Normal);
    assert_eq!(http_get(&url, usize::MAX, LONG_TIMEOUT).await.1, file);
    assert_eq!(origin.request_count("honest"), 1);

    let (head, _) = http_get(&origin.url("absent"), usize::MAX, LONG_TIMEOUT).await;
    assert!(head.starts_with("HTTP/1.1 404"), "{head}");
    let (head, _) = http_get(
        &serve_file("broken", Mode::Status(500)),
        usize::MAX,
        LONG_TIMEOUT,
    )
    .await;
    assert!(head.starts_with("HTTP/1.1 500"), "{head}");

    let (head, body) = http_get(
        &serve_file("short", Mode::Truncated),
        usize::MAX,
        LONG_TIMEOUT,
    )
    .await;
    assert!(head.contains("content-length: 100000"), "{head}");
    assert_eq!(body, file[..50_000]);

    let (head, body) = http_get(&serve_file("endless", Mode::Endless), 300_000, LONG_TIMEOUT).await;
    assert!(
        !head.contains("content-length") && body.len() > 250_000,
        "{head}"
    );

    // One byte every 20 ms.
    let drip = Mode::Drip(Duration::from_millis(20));
    let (_, body) = http_get(&serve_file("drip", drip), usize::MAX, SHORT_TIMEOUT).await;
    assert!((1..50).contains(&body.len()), "{} bytes", body.len());

    let (head, _) = http_get(
        &serve_file("moved", Mode::Redirect(url)),
        usize::MAX,
        LONG_TIMEOUT,
    )
    .await;
    assert!(
        head.starts_with("HTTP/1.1 302") && head.contains("/honest"),
        "{head}"
    );

    let url = serve_file("changing", Mode::ChangesContent);
    assert_eq!(http_get(&url, usize::MAX, LONG_TIMEOUT).await.1, file);
    let (_, second) = http_get(&url, usize::MAX, LONG_TIMEOUT).await;
    assert_eq!(second.len(), file.len());
    assert_ne!(second, file);

    let (head, body) = http_get(
        &serve_file("silent", Mode::Unresponsive),
        usize::MAX,
        SHORT_TIMEOUT,
    )
    .await;
    assert!(head.is_empty() && body.is_empty());
}
