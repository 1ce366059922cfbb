//! Tests webhook notifications about a roll. Each event produces one signed message, which is
//! retried until it is accepted, even across a leader change.

use std::fs;
use std::sync::{Arc, Mutex};

use aegis_updates_server::testing::notification_signature;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::post;
use serde_json::Value;
use tokio::net::TcpListener;

const SECRET: &str = "only-theirs";

/// One delivery attempt by a daemon.
#[derive(Debug, Clone)]
struct Delivery {
    /// The sender's node name, which each host uses as its URL path.
    sender: String,
    is_signed: bool,
    is_accepted: bool,
    message: Value,
}

#[derive(Default)]
struct WebhookState {
    deliveries: Vec<Delivery>,
    /// The leader that was killed.
    killed_leader: Option<String>,
}

type SharedState = Arc<Mutex<WebhookState>>;

/// The webhook handler. It redirects the first message, and accepts `plan_completed` only from the
/// successor of the killed leader.
async fn hook(
    State(hook): State<SharedState>,
    Path(path): Path<String>,
    headers: HeaderMap,
    body: String,
) -> impl IntoResponse {
    let signature_header = headers["x-aegis-updates-signature"].to_str().unwrap();
    let time = signature_header
        .trim_start_matches("t=")
        .split(',')
        .next()
        .unwrap();
    let message: Value = serde_json::from_str(&body).unwrap();
    let mut hook = hook.lock().unwrap();
    let is_successor = hook
        .killed_leader
        .as_ref()
        .is_some_and(|killed| *killed != path);
    let status = match message["event"].as_str() {
        _ if hook.deliveries.is_empty() => StatusCode::TEMPORARY_REDIRECT,
        Some("plan_completed") if !is_successor => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::NO_CONTENT,
    };
    hook.deliveries.push(Delivery {
        sender: path,
        is_signed: signature_header == notification_signature(SECRET, time.parse().unwrap(), &body),
        is_accepted: status.is_success(),
        message,
    });
    (status, [("location", "/elsewhere")])
}

#[tokio::test(flavor = "multi_thread")]
async fn each_event_is_delivered_once_across_leader_changes() {
    let mut cluster = stage::cluster().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shared = SharedState::default();
    let webhook = Router::new().route("/{path}", post(hook));
    tokio::spawn(axum::serve(listener, webhook.with_state(shared.clone())).into_future());
    stage::configure(&mut cluster, "[notify]", |host| {
        let (url_file, secret_file) = (host.directory.join("url"), host.directory.join("secret"));
        fs::write(&url_file, format!("http://{address}/{}", host.name)).unwrap();
        fs::write(&secret_file, SECRET).unwrap();
        format!("[notify]\nurl_file = {url_file:?}\nsecret_file = {secret_file:?}")
    })
    .await;
    stage::observe(&cluster).await;
    // Leadership changes during the roll, because the leader's node is updated too.
    let rolled = stage::roll(&cluster, "n2", &Recipe::healthy("1.1.0"), &[]).await;
    assert!(rolled.status.success(), "{rolled:?}");

    let deliveries = || shared.lock().unwrap().deliveries.clone();
    let find_completion = |is_accepted: bool| {
        let is_match = |delivery: &Delivery| {
            delivery.message["event"] == "plan_completed" && delivery.is_accepted == is_accepted
        };
        deliveries().into_iter().rfind(is_match)
    };
    // Kill the leader once its `plan_completed` has been rejected. Its successor must send the same
    // message.
    let rejected = wait_for(WAIT_TIMEOUT, "plan_completed is sent", async || {
        find_completion(false)
    })
    .await;
    cluster.kill_daemon(&rejected.sender).await;
    shared.lock().unwrap().killed_leader = Some(rejected.sender);
    let accepted = wait_for(
        WAIT_TIMEOUT,
        "the new leader delivers plan_completed",
        async || find_completion(true),
    )
    .await;
    assert_eq!(accepted.message["id"], rejected.message["id"]);
    assert_eq!(
        accepted.message["text"],
        "the roll to 1.1.0 (p-1) completed"
    );
    let cost = accepted.message["cost"].as_str().unwrap();
    assert!(cost.starts_with("out of service: up to 1 of 3"), "{cost}");

    // Every delivery is signed, none followed the redirect, and each event was accepted once.
    let deliveries = deliveries();
    let is_valid = |delivery: &Delivery| delivery.is_signed && delivery.sender != "elsewhere";
    assert!(deliveries.iter().all(is_valid), "{deliveries:#?}");
    let accepted: Vec<&Delivery> = deliveries
        .iter()
        .filter(|delivery| delivery.is_accepted)
        .collect();
    let events: Vec<&Value> = accepted
        .iter()
        .map(|delivery| &delivery.message["event"])
        .collect();
    assert_eq!(events, ["plan_began", "plan_completed"], "{deliveries:#?}");
    assert_eq!(accepted[0].message["id"], deliveries[0].message["id"]);
    assert_ne!(accepted[0].message["id"], accepted[1].message["id"]);

    // The killed leader stays down outside a plan, and then returns.
    let killed = shared.lock().unwrap().killed_leader.clone().unwrap();
    let find_text = |event: &str| {
        let deliveries = &shared.lock().unwrap().deliveries;
        let found = deliveries.iter().find(|it| it.message["event"] == event);
        found.map(|it| it.message["text"].clone())
    };
    let failing = wait_for(WAIT_TIMEOUT, "node_failing", async || {
        find_text("node_failing")
    });
    assert_eq!(failing.await, format!("{killed} is unreachable"));
    cluster.start_and_wait(&killed).await;
    let recovered = wait_for(WAIT_TIMEOUT, "node_recovered", async || {
        find_text("node_recovered")
    });
    assert_eq!(recovered.await, format!("{killed} is healthy again"));
}
