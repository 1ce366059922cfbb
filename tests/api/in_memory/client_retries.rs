//! Tests the API client's retries and its failover between endpoints, against stub servers. A
//! failed write reports the server's error, unless an earlier attempt had an unknown outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_api::client::{Client, ClientSettings, Endpoint, Error, UploadQuery};
use aegis_updates_api::problem::Problem;
use aegis_updates_api::releases::Artifact;
use aegis_updates_model::access::principal::Role;
use aegis_updates_server::testing::serve_tcp;
use aegis_updates_testbed::support::paced_clock::pace_clock;
use axum::http::{Method, StatusCode};
use axum::{Json, Router};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The stub's response delay. A real member also waits for a leader before it reports that there is
/// none.
const RESPONSE_DELAY: Duration = Duration::from_millis(400);

/// Posts to a stub that responds with these error codes in order, repeating the last, and returns
/// the client's error.
async fn post_to_failing_stub(codes: &'static [&'static str], timeout: Duration) -> Error {
    let attempts = Arc::new(AtomicUsize::new(0));
    let handler = move || {
        let number = attempts
            .fetch_add(1, Ordering::Relaxed)
            .min(codes.len() - 1);
        async move {
            sleep(RESPONSE_DELAY).await;
            let problem = Problem {
                success: false,
                error: "error from the stub server".to_owned(),
                code: codes[number].to_owned(),
                details: json!({}),
                remedy: String::new(),
            };
            (StatusCode::SERVICE_UNAVAILABLE, Json(problem))
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("failed to bind a port");
    let address = listener
        .local_addr()
        .expect("failed to read the local address");
    let stop = CancellationToken::new();
    let router = Router::new().fallback(handler);
    let server_task = tokio::spawn(serve_tcp(listener, None, router, stop.clone()));
    let client = Client::new(ClientSettings {
        endpoints: vec![Endpoint::Url(format!("http://{address}"))],
        timeout,
        ..ClientSettings::default()
    });
    let client = client.expect("failed to create the client");
    let outcome = client.pause_plan("p-1").await;
    stop.cancel();
    server_task.await.expect("the server task stops");
    outcome.expect_err("the stub only returns errors")
}

fn error_code(error: &Error) -> &str {
    match error {
        Error::Refused(refused) => &refused.body.code,
        _ => "",
    }
}

/// The write had no effect, so the client must report the server's error instead of an unknown
/// outcome.
#[tokio::test(start_paused = true)]
async fn timeout_during_retry_reports_server_error() {
    pace_clock();
    // The timeout expires while a retry is in flight.
    let error = post_to_failing_stub(&["no_leader"], RESPONSE_DELAY * 9 / 4).await;
    assert_eq!(error_code(&error), "no_leader", "{error}");
    assert!(error.to_string().contains("error from the stub server"));
}

/// Without the pauses, there would be time for a third attempt.
#[tokio::test(start_paused = true)]
async fn client_pauses_between_attempts() {
    pace_clock();
    let codes = &["no_leader", "no_leader", "outcome_unknown"];
    let error = post_to_failing_stub(codes, Duration::from_millis(1_690)).await;
    assert_eq!(error_code(&error), "no_leader", "{error}");
}

/// The first attempt may have been applied. A later attempt that had no effect does not rule that
/// out.
#[tokio::test(start_paused = true)]
async fn unknown_outcome_survives_later_errors() {
    pace_clock();
    for codes in [
        &["outcome_unknown", "no_leader"],
        &["outcome_unknown", "quorum_lost"],
    ] {
        let error = post_to_failing_stub(codes, RESPONSE_DELAY * 5).await;
        assert_eq!(error_code(&error), "outcome_unknown", "{error}");
    }
}

/// The client gives this code to a body that is not the API's.
#[tokio::test(start_paused = true)]
async fn proxy_error_on_a_write_is_an_unknown_outcome() {
    pace_clock();
    let error = post_to_failing_stub(&["unknown_answer"], RESPONSE_DELAY * 5).await;
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");
}

/// The first endpoint accepts connections but never responds, like a stopped process.
#[tokio::test(start_paused = true)]
async fn frozen_endpoint_leaves_time_for_the_others() {
    pace_clock();
    let frozen = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("failed to bind a port");
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("failed to bind a port");
    let endpoint = |listener: &TcpListener| {
        let address = listener
            .local_addr()
            .expect("failed to read the local address");
        Endpoint::Url(format!("http://{address}"))
    };
    let client = Client::new(ClientSettings {
        endpoints: vec![endpoint(&frozen), endpoint(&listener)],
        timeout: Duration::from_secs(2),
        ..ClientSettings::default()
    });
    let stop = CancellationToken::new();
    let router = Router::new().fallback(async || {
        Json(json!({ "principal": "second", "role": Role::Operator, "kind": "token" }))
    });
    let server_task = tokio::spawn(serve_tcp(listener, None, router, stop.clone()));
    let caller = client
        .expect("failed to create the client")
        .whoami()
        .await
        .expect("the second endpoint responds");
    assert_eq!(caller.principal, "second");
    stop.cancel();
    server_task.await.expect("the server task stops");
}

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `call` against one stub for each entry. `None` accepts connections but never responds.
async fn with_stubs<T>(
    stubs: Vec<Option<Router>>,
    upload_timeout: Option<Duration>,
    call: impl AsyncFnOnce(&Client) -> T,
) -> T {
    let stop = CancellationToken::new();
    let (mut endpoints, mut frozen) = (Vec::new(), Vec::new());
    for stub in stubs {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        endpoints.push(Endpoint::Url(format!("http://{address}")));
        match stub {
            Some(router) => {
                tokio::spawn(serve_tcp(listener, None, router, stop.clone()));
            }
            None => frozen.push(listener),
        }
    }
    let client = Client::new(ClientSettings {
        endpoints,
        timeout: UPLOAD_TIMEOUT,
        upload_timeout,
        ..ClientSettings::default()
    })
    .unwrap();
    let outcome = tokio::time::timeout(UPLOAD_TIMEOUT * 10, call(&client)).await;
    stop.cancel();
    drop(frozen);
    outcome.expect("the call hangs")
}

async fn upload(client: &Client) -> Result<Artifact, Error> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "a release").unwrap();
    let query = UploadQuery { version: None };
    client.upload_artifact("digest", &query, file.path()).await
}

async fn upload_to(stubs: Vec<Option<Router>>) -> Result<Artifact, Error> {
    with_stubs(stubs, None, upload).await
}

/// Returns a stub that accepts an upload after `delay`, and responds to other requests at once.
fn accepting_stub(delay: Duration) -> Router {
    Router::new().fallback(move |method: Method, _body: String| async move {
        if method == Method::PUT {
            sleep(delay).await;
        }
        Json(json!({ "binary_url": "upload://stub", "sha256": "a".repeat(64) }))
    })
}

#[tokio::test(start_paused = true)]
async fn upload_fails_over_from_a_frozen_member() {
    pace_clock();
    let stubs = vec![None, Some(accepting_stub(Duration::ZERO))];
    assert_eq!(upload_to(stubs).await.unwrap().binary_url, "upload://stub");
}

#[tokio::test(start_paused = true)]
async fn upload_to_a_frozen_member_ends_at_the_timeout() {
    pace_clock();
    let started = tokio::time::Instant::now();
    let error = upload_to(vec![None]).await.unwrap_err();
    assert!(error.to_string().contains("made no progress"), "{error}");
    assert!(started.elapsed() < UPLOAD_TIMEOUT * 5);
}

#[tokio::test(start_paused = true)]
async fn upload_outlasts_the_timeout_while_its_member_responds() {
    pace_clock();
    let stubs = vec![Some(accepting_stub(UPLOAD_TIMEOUT * 2))];
    assert_eq!(upload_to(stubs).await.unwrap().binary_url, "upload://stub");
}

fn leaderless_stub() -> Router {
    Router::new().fallback(|_body: String| async {
        let problem = Problem {
            success: false,
            error: "error from the stub server".to_owned(),
            code: "quorum_lost".to_owned(),
            details: json!({}),
            remedy: String::new(),
        };
        (StatusCode::SERVICE_UNAVAILABLE, Json(problem))
    })
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_call_reports_a_response_instead_of_a_later_timeout() {
    pace_clock();
    let stubs = || vec![Some(leaderless_stub()), None];
    let errors = [
        upload_to(stubs()).await.unwrap_err(),
        with_stubs(stubs(), None, async |it| it.whoami().await.unwrap_err()).await,
        with_stubs(stubs(), None, async |it| {
            it.journal_events(None).await.unwrap_err()
        })
        .await,
    ];
    for error in errors {
        assert_eq!(error_code(&error), "quorum_lost", "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_timeout_ends_an_upload_and_leaves_time_to_fail_over() {
    pace_clock();
    let slow = vec![Some(accepting_stub(UPLOAD_TIMEOUT * 2))];
    let error = with_stubs(slow, Some(UPLOAD_TIMEOUT), upload)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("within the timeout"), "{error}");
    let frozen_first = vec![None, Some(accepting_stub(Duration::ZERO))];
    with_stubs(frozen_first, Some(UPLOAD_TIMEOUT), upload)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn stream_fails_over_from_a_frozen_member() {
    pace_clock();
    let open = async |client: &Client| client.plan_events("p-1", None).await;
    let frozen_first = vec![None, Some(accepting_stub(Duration::ZERO))];
    with_stubs(frozen_first, None, open).await.unwrap();
    let error = with_stubs(vec![None], None, open).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn stream_fails_if_its_body_stalls() {
    pace_clock();
    let stalling = Router::new().fallback(async || {
        let chunks = futures_util::stream::pending::<Result<Vec<u8>, std::io::Error>>();
        axum::body::Body::from_stream(chunks)
    });
    let read = async |client: &Client| client.export_journal().await.unwrap().chunk().await;
    let error = with_stubs(vec![Some(stalling)], None, read).await;
    assert!(error.unwrap_err().is_timeout());
}

/// Either response alone would arrive within the timeout.
#[tokio::test(start_paused = true)]
async fn local_read_gets_only_the_rest_of_the_timeout() {
    pace_clock();
    let slow = axum::middleware::map_request(async |request: axum::extract::Request| {
        sleep(UPLOAD_TIMEOUT * 2 / 3).await;
        request
    });
    let stubs = vec![Some(leaderless_stub().layer(slow))];
    let error = with_stubs(stubs, None, async |it| it.summary().await.unwrap_err()).await;
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn frozen_members_leave_time_for_a_local_read() {
    pace_clock();
    let local = axum::middleware::from_fn(
        async |request: axum::extract::Request, next: axum::middleware::Next| match request
            .uri()
            .query()
        {
            Some("consistency=local") => Ok(Json(json!({ "nodes": [] }))),
            _ => Err(next.run(request).await),
        },
    );
    let stubs = vec![Some(leaderless_stub().layer(local)), None, None];
    let nodes = with_stubs(stubs, None, async |it| it.nodes().await).await;
    assert!(nodes.unwrap().nodes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn request_that_cannot_be_sent_has_no_unknown_outcome() {
    pace_clock();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client = Client::new(ClientSettings {
        endpoints: vec![Endpoint::Url(url)],
        timeout: Duration::from_secs(1),
        request_key: Some("März".to_owned()),
        ..ClientSettings::default()
    });
    let error = client.unwrap().pause_plan("p-1").await.unwrap_err();
    assert!(matches!(error, Error::Setting { .. }), "{error:?}");
}
