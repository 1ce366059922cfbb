//! Tests the errors that the HTTP layer returns before a command reaches the state machine.
//!
//! Every error `Kind` is triggered over HTTP against a `Rig`, one real Raft member in the test
//! process. A `Kind` without a case does not compile. The last test covers the valid forms of
//! `max_unavailable`, the number of nodes that a plan may update at a time.

use aegis_updates_cluster::state_machine::commands::{Command, TrustRepository};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_server::testing::ErrorKind as Kind;
use aegis_updates_server::testing::Limiter;
use aegis_updates_testbed::in_process::fixtures::{repository, secret_of, spec};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::support::http::HttpResponse;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::client_rejections::{ApiRequest, plan_request};
use crate::operations::artifact_request;

/// How a test triggers an error kind.
enum Trigger {
    /// Send this request.
    Request(ApiRequest),
    /// Send the start of a request to pause a plan, followed by these raw bytes. A normal client
    /// would not send them.
    Raw(&'static [u8]),
    /// Request the web page under an unknown host name.
    UnknownHost,
    /// Exceed the principal's rate limit.
    RateLimit,
    /// Open one more event stream than a member serves.
    WatcherLimit,
    /// No request can cause it. `http::error` tests its mapping from a storage error.
    StorageFault,
}

/// Generates `ALL` and `case` from rows of an error kind, its HTTP status and its trigger.
macro_rules! kinds {
    ($($kind:ident $status:literal $way:expr;)*) => {
        const ALL: &[Kind] = &[$(Kind::$kind),*];

        fn case(kind: Kind) -> (u16, Trigger) {
            match kind {
                $(Kind::$kind => ($status, $way),)*
            }
        }
    };
}

fn request(request: ApiRequest) -> Trigger {
    Trigger::Request(request)
}

/// Triggers the error with a GET of `path`.
fn path(path: &str) -> Trigger {
    request(ApiRequest::get(path))
}

/// Triggers the error with a request to create a token.
fn token(body: Value) -> Trigger {
    request(ApiRequest::post("/tokens", body))
}

/// Builds a valid request to pause plan `p-1`.
fn pause() -> ApiRequest {
    ApiRequest::post("/plans/p-1/pause", json!({}))
}

kinds! {
    UnknownRoute 404 path("/nowhere");
    MethodNotAllowed 405 request(ApiRequest::delete("/plan"));
    MalformedPath 400 path("/nodes/%FF");
    BodyTooLarge 413 request(ApiRequest::post("/plan", json!("x".repeat(1 << 20))));
    BodyTooSlow 408 Trigger::Raw(b"content-length: 9\r\n\r\n{");
    Unauthorized 401 request(ApiRequest { role: None, ..ApiRequest::get("/whoami") });
    Forbidden 403 request(ApiRequest { role: Some(Role::Viewer), ..pause() });
    UnknownHost 403 Trigger::UnknownHost;
    NoArtifact 404 path(&format!("/artifacts/{}", "0".repeat(64)));
    BeyondTheEnd 416 request(artifact_request().header("range", "bytes=99-"));
    NoSuchRelease 404 path("/releases/9.9.9");
    NoLog 404 path("/nodes/node-1/logs");
    CopiesUnavailable 404 path("/nodes/node-2/copies");
    UnknownCopy 404 request(ApiRequest::delete("/nodes/node-1/copies/c-9"));
    CopyNotDeleted 409 request(ApiRequest::delete("/nodes/node-1/copies/c-2"));
    JournalUnreadable 500 Trigger::StorageFault;
    RateLimited 429 Trigger::RateLimit;
    TooManyWatchers 429 Trigger::WatcherLimit;
    UnknownParameter 400 path("/plans?colour=red");
    DuplicateParameter 400 path("/plans?limit=1&limit=2");
    MalformedParameter 400 path("/plans?limit=0");
    MalformedBody 400 request(ApiRequest::post("/plan", json!([1, 2])));
    UnknownField 400 request(plan_request(json!({ "surprise": 1 })));
    UnknownRelease 422 request(ApiRequest::post("/plan", json!({ "version": "9.9.9" })));
    NoDigest 422 request(ApiRequest::post(
        "/plan",
        json!({ "version": "1.0.0", "binary_url": "https://ok.example/x" })
    ));
    BeingFetched 503 request(plan_request(json!({ "binary_url": "https://ok.example/x.zip" })));
    MalformedReason 400 Trigger::Raw(b"x-reason: \xff\r\ncontent-length: 2\r\n\r\n{}");
    ReasonRequired 400 request(ApiRequest::post("/nodes/node-1/release-slot", json!({})));
    MalformedIdempotencyKey 400 request(pause().header("idempotency-key", "a b"));
    MalformedRevision 400 request(
        ApiRequest::post("/execute", json!({ "plan_id": "p-1" })).header("if-match", "new")
    );
    MalformedName 400 path("/nodes/..%2F..");
    AmbiguousNode 400 request(plan_request(json!({ "nodes": [{ "node_id": "Node_1", "name": "Node_2" }] })));
    DuplicateNodes 400 request(plan_request(json!({ "nodes": ["node-1", "node-1"] })));
    TooManyNames 400 request(plan_request(json!({ "nodes": vec!["node-1"; 1_001] })));
    MalformedPlanId 400 path("/status/17");
    MalformedTokenId 400 request(ApiRequest::delete("/tokens/A"));
    MalformedRole 400 token(json!({ "role": "king" }));
    MalformedPlace 400 path("/journal?cursor=x");
    MalformedDuration 400 token(json!({ "role": "viewer", "ttl": "9" }));
    MalformedVersion 400 request(plan_request(json!({ "version": "latest" })));
    MalformedSha256 400 request(plan_request(json!({ "sha256": "sha256hash..." })));
    MalformedUrl 400 request(plan_request(json!({ "binary_url": "https://u:p@ok.example/x" })));
    UntrustedRepository 422 request(ApiRequest::post("/roots", json!({ "url": repository().url, "root": "forged" })));
    ArtifactRefused 422 request(ApiRequest {
        method: "PUT",
        ..ApiRequest::post(&format!("/artifacts/{}", "0".repeat(64)), json!("no program"))
    });
    ReleaseRefused 422 request(plan_request(json!({})));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_error_kind_returns_its_code_and_changes_nothing() {
    // Create the plan `p-1`, which some cases refer to. `node-2` has no daemon.
    let rig = Rig::with_nodes(2).await;
    rig.create_plan(spec(
        None,
        Strategy {
            allow_downtime: true,
            ..Strategy::default()
        },
    ))
    .await;
    for kind in ALL {
        // This kind requires a trusted repository. It is last in the table, so the repository does
        // not affect the other cases.
        if *kind == Kind::ReleaseRefused {
            let repository = repository();
            let trust = Command::TrustRepository(TrustRepository { repository });
            rig.must_apply(ME, trust).await;
        }
        let before = rig.fingerprint();
        let (status, trigger) = case(*kind);
        let response = match trigger {
            Trigger::Request(request) => request.send(&rig.api).await,
            Trigger::Raw(rest) => send_raw(&rig, rest).await,
            Trigger::UnknownHost => {
                exchange(
                    &rig,
                    b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
                )
                .await
            }
            Trigger::StorageFault => continue,
            Trigger::RateLimit => exceed_rate_limit(&rig).await,
            Trigger::WatcherLimit => exceed_watcher_limit(&rig).await,
        };
        assert_error(*kind, status, &response);
        assert_eq!(rig.fingerprint(), before, "{kind:?}");
    }
    rig.shutdown().await;
}

/// Different invalid values map to the same error kind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_values_map_to_expected_error_kinds() {
    let rig = Rig::with_nodes(1).await;
    let before = rig.fingerprint();
    let strategy = |strategy: Value| plan_request(json!({ "strategy": strategy }));
    let cases = [
        (
            Kind::MalformedUrl,
            plan_request(json!({ "binary_url": "ok.example" })),
        ),
        (
            Kind::MalformedUrl,
            plan_request(json!({ "binary_url": "ftp://ok.example/x" })),
        ),
        (
            Kind::MalformedName,
            plan_request(json!({ "nodes": ["Node 1"] })),
        ),
        (
            Kind::MalformedDuration,
            strategy(json!({ "rollback_notice": "soon" })),
        ),
        (
            Kind::MalformedDuration,
            strategy(json!({ "deadlines": { "soak": 30 } })),
        ),
        (Kind::UnknownField, strategy(json!({ "soke": "30s" }))),
        (
            Kind::MalformedBody,
            strategy(json!({ "max_unavailable": "half" })),
        ),
        (
            Kind::UnknownField,
            ApiRequest::post("/plans/p-1/pause", json!({ "x": 1 })),
        ),
        (Kind::MalformedBody, plan_request(json!({ "version": 1 }))),
        (
            Kind::MalformedBody,
            ApiRequest {
                body: None,
                ..plan_request(json!({}))
            },
        ),
        (
            Kind::MalformedParameter,
            ApiRequest::get("/plans?consistency=maybe"),
        ),
        (
            Kind::MalformedParameter,
            ApiRequest::get("/plans?status=Running"),
        ),
        (
            Kind::MalformedPlanId,
            ApiRequest::post("/execute", json!({ "plan_id": "one" })),
        ),
        (
            Kind::MalformedDuration,
            ApiRequest::post("/execute?wait=long", json!({ "plan_id": "p-1" })),
        ),
        (
            Kind::Unauthorized,
            ApiRequest {
                role: None,
                ..ApiRequest::get("/whoami")
            }
            .header("authorization", "Basic YTpi"),
        ),
    ];
    for (kind, request) in cases {
        let response = request.send(&rig.api).await;
        assert_error(kind, kind.status().as_u16(), &response);
    }
    assert_eq!(rig.fingerprint(), before);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlong_values_return_the_error_kind_of_their_field() {
    let rig = Rig::with_nodes(1).await;
    let long = "a".repeat(9_000);
    let url = format!("https://ok.example/{long}");
    let plans = [
        (Kind::MalformedUrl, json!({ "binary_url": url })),
        (Kind::MalformedVersion, json!({ "version": long })),
        (Kind::MalformedSha256, json!({ "sha256": long })),
        (Kind::MalformedName, json!({ "nodes": [long] })),
        (
            Kind::MalformedDuration,
            json!({ "strategy": { "rollback_notice": long } }),
        ),
        (Kind::UnknownField, json!({ "x": long })),
    ];
    for (kind, overrides) in plans {
        assert_error(kind, 400, &plan_request(overrides).send(&rig.api).await);
    }
    let others = [
        (
            Kind::MalformedPlanId,
            "/execute",
            json!({ "plan_id": long }),
        ),
        (
            Kind::MalformedName,
            "/cluster/replacements",
            json!({ "old": long, "new": long }),
        ),
        (
            Kind::MalformedBody,
            "/roots",
            json!({ "url": "", "root": "", "product": long }),
        ),
    ];
    for (kind, path, body) in others {
        assert_error(
            kind,
            400,
            &ApiRequest::post(path, body).send(&rig.api).await,
        );
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlong_lists_are_rejected_before_the_log() {
    let rig = Rig::with_nodes(1).await;
    let before = rig.fingerprint();
    let invalidation = |count: usize| {
        let body = json!({ "keys": vec!["a"; count], "epoch": 1 });
        ApiRequest::post("/cache/invalidations", body)
    };
    let names = vec!["a"; 1_001];
    let requests = [
        invalidation(10_001),
        plan_request(json!({ "strategy": { "hooks": names } })),
        plan_request(json!({ "accept_loss": names })),
        ApiRequest::post("/cluster/settings", json!({ "url_allow": names })),
    ];
    for request in requests {
        assert_error(Kind::TooManyNames, 400, &request.send(&rig.api).await);
    }
    assert_eq!(rig.fingerprint(), before);
    let longest = invalidation(10_000).send(&rig.api).await;
    assert_eq!(longest.status, 200, "{}", longest.text());
    rig.shutdown().await;
}

fn assert_error(kind: Kind, status: u16, response: &HttpResponse) {
    let body = response.json();
    let context = format!("{kind:?}: {} {body}", response.status);
    assert_eq!(response.status, status, "{context}");
    assert_eq!(kind.status().as_u16(), status, "{context}");
    assert_eq!(body["code"], json!(kind.code()), "{context}");
    assert_eq!(body["success"], json!(false), "{context}");
    for field in ["error", "remedy"] {
        let text = body[field].as_str();
        assert!(text.is_some_and(|text| !text.is_empty()), "{context}");
    }
}

/// Sends the first headers of a request to pause `p-1`, followed by `rest`.
async fn send_raw(rig: &Rig, rest: &[u8]) -> HttpResponse {
    let head = format!(
        "POST /api/v1/updates/plans/p-1/pause HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         authorization: Bearer {}\r\n",
        secret_of(Role::Admin)
    );
    exchange(rig, &[head.as_bytes(), rest].concat()).await
}

/// Writes `request` to a new connection to the API, and parses the response.
async fn exchange(rig: &Rig, request: &[u8]) -> HttpResponse {
    let mut stream = TcpStream::connect(&rig.api).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    let text = String::from_utf8(response).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    HttpResponse {
        status,
        body: body.to_owned().into(),
    }
}

async fn exceed_rate_limit(rig: &Rig) -> HttpResponse {
    // The limiter refills one request per second, so even a slow machine hits the limit within 50.
    let address = rig.listen(Limiter::new(1, 3)).await;
    for _ in 0..50 {
        let response = ApiRequest::get("/whoami").send(&address).await;
        if response.status != 200 {
            return response;
        }
    }
    panic!("50 requests were served despite a burst of 3 and a rate of 1 per second");
}

async fn exceed_watcher_limit(rig: &Rig) -> HttpResponse {
    let mut open_streams = Vec::new();
    for _ in 0..aegis_updates_server::testing::WATCHERS_PER_PRINCIPAL_MAX {
        open_streams.push(watch(&rig.api).await);
    }
    let request = ApiRequest {
        role: Some(Role::Viewer),
        ..ApiRequest::get("/plans/p-1/events")
    };
    request.send(&rig.api).await
}

/// Opens the plan's event stream. The server counts the watcher once it has sent the status line.
async fn watch(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "GET /api/v1/updates/plans/p-1/events HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\r\n",
        secret_of(Role::Viewer)
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status_line = [0; 15];
    stream.read_exact(&mut status_line).await.unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 200 OK");
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn max_unavailable_resolves_to_a_node_count() {
    let rig = Rig::with_nodes(8).await;
    for (requested, number) in [(json!("25%"), 2), (json!("auto"), 2), (json!(1), 1)] {
        let request = plan_request(json!({ "strategy": { "max_unavailable": requested } }));
        let response = request.send(&rig.api).await;
        assert_eq!(response.status, 201, "{}", response.text());
        let resolved = &response.json()["plan"]["strategy"]["max_unavailable"];
        assert_eq!(*resolved, json!(number), "{requested}");
    }
    rig.shutdown().await;
}
