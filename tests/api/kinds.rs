//! Tests the errors that the HTTP layer returns before a command reaches the state machine.
//!
//! Every error `Kind` is triggered over HTTP against a real member. A `Kind` without a case does
//! not compile.

use aegis_updates_core::access::principal::Role;
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_core::state_machine::commands::{Command, TrustRepository};
use aegis_updates_server::http::kind::Kind;
use aegis_updates_server::http::middleware::limiter::Limiter;
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::in_process::scene::{repository, secret_of, spec};
use aegis_updates_testbed::support::http::Answer;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::direct::program;
use super::http::{Ask, plan};

/// How a test triggers an error kind.
enum Way {
    /// Send this request.
    Ask(Ask),
    /// Send a request to pause a plan that ends with these raw bytes, which a normal client would
    /// not send.
    Raw(&'static [u8]),
    /// Request the web page under an unknown host name.
    Stranger,
    /// Exceed the principal's rate limit.
    Often,
    /// Open one more event stream than a member serves.
    Crowd,
}

macro_rules! kinds {
    ($($kind:ident $status:literal $way:expr;)*) => {
        const ALL: &[Kind] = &[$(Kind::$kind),*];

        fn case(kind: Kind) -> (u16, Way) {
            match kind {
                $(Kind::$kind => ($status, $way),)*
            }
        }
    };
}

fn ask(ask: Ask) -> Way {
    Way::Ask(ask)
}

fn path(path: &str) -> Way {
    ask(Ask::get(path))
}

fn token(body: Value) -> Way {
    ask(Ask::post("/tokens", body))
}

fn pause() -> Ask {
    Ask::post("/plans/p-1/pause", json!({}))
}

kinds! {
    UnknownRoute 404 path("/nowhere");
    MethodNotAllowed 405 ask(Ask::delete("/plan"));
    MalformedPath 400 path("/nodes/%FF");
    BodyTooLarge 413 ask(Ask::post("/plan", json!("x".repeat(1 << 20))));
    BodyTooSlow 408 Way::Raw(b"content-length: 9\r\n\r\n{");
    Unauthorized 401 ask(Ask { role: None, ..Ask::get("/whoami") });
    Forbidden 403 ask(Ask { role: Some(Role::Viewer), ..pause() });
    UnknownHost 403 Way::Stranger;
    NoArtifact 404 path(&format!("/artifacts/{}", "0".repeat(64)));
    BeyondTheEnd 416 ask(program().header("range", "bytes=99-"));
    NoSuchRelease 404 path("/releases/9.9.9");
    NoPlanMeant 409 ask(Ask::post("/scopes/payments/rollback", json!({})));
    NoLog 404 path("/nodes/node-1/logs");
    RateLimited 429 Way::Often;
    TooManyWatchers 429 Way::Crowd;
    UnknownParameter 400 path("/plans?colour=red");
    DuplicateParameter 400 path("/plans?limit=1&limit=2");
    MalformedParameter 400 path("/plans?limit=0");
    MalformedBody 400 ask(Ask::post("/plan", json!([1, 2])));
    UnknownField 400 ask(plan(json!({ "surprise": 1 })));
    UnknownRelease 422 ask(Ask::post("/plan", json!({ "version": "9.9.9" })));
    NoDigest 422 ask(Ask::post(
        "/plan",
        json!({ "version": "1.0.0", "binary_url": "https://ok.example/x" })
    ));
    BeingFetched 503 ask(plan(json!({ "binary_url": "https://ok.example/x.zip" })));
    MalformedReason 400 Way::Raw(b"x-reason: \xff\r\ncontent-length: 2\r\n\r\n{}");
    ReasonRequired 400 ask(Ask::post("/nodes/node-1/release-slot", json!({})));
    MalformedIdempotencyKey 400 ask(pause().header("idempotency-key", "a b"));
    MalformedRevision 400 ask(
        Ask::post("/execute", json!({ "plan_id": "p-1" })).header("if-match", "new")
    );
    MalformedName 400 path("/nodes/..%2F..");
    DuplicateNodes 400 ask(plan(json!({ "nodes": ["node-1", "node-1"] })));
    TooManyNames 400 ask(plan(json!({ "nodes": vec!["node-1"; 1_001] })));
    MalformedPlanId 400 path("/status/17");
    MalformedTokenId 400 ask(Ask::delete("/tokens/A"));
    MalformedRole 400 token(json!({ "role": "king" }));
    MalformedPlace 400 path("/journal?cursor=x");
    MalformedDuration 400 token(json!({ "role": "viewer", "ttl": "9" }));
    MalformedVersion 400 ask(plan(json!({ "version": "latest" })));
    MalformedSha256 400 ask(plan(json!({ "sha256": "sha256hash..." })));
    MalformedUrl 400 ask(plan(json!({ "binary_url": "https://u:p@ok.example/x" })));
    UntrustedRepository 422 ask(Ask::post("/roots", json!({ "url": repository().url, "root": "forged" })));
    ArtifactRefused 422 ask(Ask {
        method: "PUT",
        ..Ask::post(&format!("/artifacts/{}", "0".repeat(64)), json!("no program"))
    });
    ReleaseRefused 422 ask(plan(json!({})));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_read_or_may_not_be_asked_is_refused_by_its_own_code_and_changes_nothing() {
    let rig = Rig::of(1).await;
    rig.create(spec(
        None,
        Strategy {
            allow_downtime: true,
            ..Strategy::default()
        },
    ))
    .await;
    let scope = Ask::put("/scopes/payments", json!({ "nodes": ["node-1"] }));
    assert_eq!(scope.send(&rig.api).await.status, 200);
    for kind in ALL {
        if *kind == Kind::ReleaseRefused {
            let repository = repository();
            let trust = Command::TrustRepository(TrustRepository { repository });
            rig.must(ME, trust).await;
        }
        let before = rig.print();
        let (status, way) = case(*kind);
        let answer = match way {
            Way::Ask(ask) => ask.send(&rig.api).await,
            Way::Raw(rest) => raw(&rig, rest).await,
            Way::Stranger => {
                exchange(
                    &rig,
                    b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
                )
                .await
            }
            Way::Often => often(&rig).await,
            Way::Crowd => crowd(&rig).await,
        };
        expect(*kind, status, &answer);
        assert_eq!(rig.print(), before, "{kind:?}");
    }
    rig.end().await;
}

/// Different invalid values map to the same error kind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_kind_covers_every_way_of_being_wrong() {
    let rig = Rig::of(1).await;
    let before = rig.print();
    let strategy = |strategy: Value| plan(json!({ "strategy": strategy }));
    let cases = [
        (
            Kind::MalformedUrl,
            plan(json!({ "binary_url": "ok.example" })),
        ),
        (
            Kind::MalformedUrl,
            plan(json!({ "binary_url": "ftp://ok.example/x" })),
        ),
        (Kind::MalformedName, plan(json!({ "nodes": ["Node 1"] }))),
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
            Ask::post("/plans/p-1/pause", json!({ "x": 1 })),
        ),
        (Kind::MalformedBody, plan(json!({ "version": 1 }))),
        (
            Kind::MalformedBody,
            Ask {
                body: None,
                ..plan(json!({}))
            },
        ),
        (
            Kind::MalformedParameter,
            Ask::get("/plans?consistency=maybe"),
        ),
        (Kind::MalformedParameter, Ask::get("/plans?status=Running")),
        (
            Kind::MalformedPlanId,
            Ask::post("/execute", json!({ "plan_id": "one" })),
        ),
        (
            Kind::MalformedDuration,
            Ask::post("/execute?wait=long", json!({ "plan_id": "p-1" })),
        ),
        (
            Kind::Unauthorized,
            Ask {
                role: None,
                ..Ask::get("/whoami")
            }
            .header("authorization", "Basic YTpi"),
        ),
    ];
    for (kind, ask) in cases {
        let answer = ask.send(&rig.api).await;
        expect(kind, kind.status().as_u16(), &answer);
    }
    assert_eq!(rig.print(), before);
    rig.end().await;
}

fn expect(kind: Kind, status: u16, answer: &Answer) {
    let told = answer.json();
    let what = format!("{kind:?}: {} {told}", answer.status);
    assert_eq!(answer.status, status, "{what}");
    assert_eq!(kind.status().as_u16(), status, "{what}");
    assert_eq!(told["code"], json!(kind.code()), "{what}");
    assert_eq!(told["success"], json!(false), "{what}");
    for field in ["error", "remedy"] {
        let text = told[field].as_str();
        assert!(text.is_some_and(|text| !text.is_empty()), "{what}");
    }
}

async fn raw(rig: &Rig, rest: &[u8]) -> Answer {
    let head = format!(
        "POST /api/v1/updates/plans/p-1/pause HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         authorization: Bearer {}\r\n",
        secret_of(Role::Admin)
    );
    exchange(rig, &[head.as_bytes(), rest].concat()).await
}

async fn exchange(rig: &Rig, request: &[u8]) -> Answer {
    let mut stream = TcpStream::connect(&rig.api).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let text = String::from_utf8(answer).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer {
        status,
        body: body.to_owned().into(),
    }
}

async fn often(rig: &Rig) -> Answer {
    // The limiter refills one request per second, so even a slow machine hits the limit within 50.
    let address = rig.listen(Limiter::new(1, 3)).await;
    for _ in 0..50 {
        let answer = Ask::get("/whoami").send(&address).await;
        if answer.status != 200 {
            return answer;
        }
    }
    panic!("50 requests were served despite a burst of 3 and a rate of 1 per second");
}

async fn crowd(rig: &Rig) -> Answer {
    let mut watching = Vec::new();
    for _ in 0..aegis_updates_server::http::api::WATCHERS_MAX {
        watching.push(watch(&rig.api).await);
    }
    Ask::get("/plans/p-1/events").send(&rig.api).await
}

/// Opens the plan's event stream. The server counts the watcher once it has sent the status line.
async fn watch(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "GET /api/v1/updates/plans/p-1/events HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\n\r\n",
        secret_of(Role::Viewer)
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut first = [0; 15];
    stream.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"HTTP/1.1 200 OK");
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_share_of_the_nodes_is_a_number_in_the_plan() {
    let rig = Rig::of(8).await;
    for (asked, number) in [(json!("25%"), 2), (json!("auto"), 2), (json!(1), 1)] {
        let ask = plan(json!({ "strategy": { "max_unavailable": asked } }));
        let answer = ask.send(&rig.api).await;
        assert_eq!(answer.status, 201, "{}", answer.text());
        let made = &answer.json()["plan"]["strategy"]["max_unavailable"];
        assert_eq!(*made, json!(number), "{asked}");
    }
    rig.end().await;
}
