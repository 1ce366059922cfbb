//! API clients for the quorum-loss tests. They keep calling one member while the other members are
//! down, and record each request, its latency and its response. `CallLog::check` verifies that
//! every response was prompt and correct.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_testbed::api::{Api, ApiResponse};
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How long a request may wait without a quorum. The daemon's timeout is two seconds, so a request
/// that waits for it twice, or for the whole outage, exceeds this limit.
const MAX_LATENCY: Duration = Duration::from_millis(3_900);
/// Enough clients that some requests are always in flight, even if most wait for two seconds.
const CLIENTS: usize = 40;
/// The number of tokens (principals) that the clients share. One is not enough, because each is
/// limited to 50 requests per second.
const PRINCIPALS: usize = 8;
/// Delay between two requests of one client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(150);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    /// A read that the member serves from its own state.
    Local,
    /// A linearizable read, which needs a quorum.
    Read,
    Write,
    /// An operation that may take longer than a write while there is a quorum.
    Long,
}

#[derive(Debug, Clone)]
struct ApiRequest {
    kind: RequestKind,
    method: &'static str,
    path: String,
    body: Option<Value>,
    /// The name of the token that the request creates, if any.
    creates_token: Option<String>,
}

/// A request with its timing and response.
#[derive(Debug)]
struct Call {
    request: ApiRequest,
    start: Instant,
    end: Instant,
    response: Result<ApiResponse, String>,
}

/// A set of running clients.
pub struct Callers {
    stop: CancellationToken,
    completed_count: Arc<AtomicUsize>,
    clients: JoinSet<Vec<Call>>,
}

/// Every call that the clients made.
pub struct CallLog(Vec<Call>);

/// The member to call, and the objects that the requests refer to.
#[derive(Debug, Clone)]
pub struct CallTarget {
    pub member: String,
    pub plan: String,
    /// A node whose update has not started. No request about it changes anything.
    pub node: String,
    /// A request body for a plan like the active one.
    pub body: Value,
}

/// Creates the clients' tokens, and returns an API client for each. Call this while the cluster
/// still has a quorum.
pub async fn principals(api: &Api) -> Vec<Api> {
    let mut principals = Vec::new();
    for number in 0..PRINCIPALS {
        let name = format!("caller-{number}");
        let body = json!({ "id": name, "role": "admin" });
        let created = api
            .post("/tokens", &body, &name, WAIT_TIMEOUT)
            .await
            .unwrap();
        principals.push(Api {
            token: created["secret"].as_str().unwrap().to_owned(),
            ..api.clone()
        });
    }
    principals
}

impl Callers {
    pub fn start(principals: &[Api], target: &CallTarget) -> Self {
        let stop = CancellationToken::new();
        let completed_count = Arc::new(AtomicUsize::new(0));
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            clients.spawn(run_client(
                principals[number % principals.len()].clone(),
                target.clone(),
                number,
                stop.clone(),
                Arc::clone(&completed_count),
            ));
        }
        Self {
            stop,
            completed_count,
            clients,
        }
    }

    /// Returns the number of requests completed so far.
    pub fn completed_count(&self) -> usize {
        self.completed_count.load(Ordering::Relaxed)
    }

    pub async fn finish(self) -> CallLog {
        self.stop.cancel();
        CallLog(
            self.clients
                .join_all()
                .await
                .into_iter()
                .flatten()
                .collect(),
        )
    }
}

async fn run_client(
    api: Api,
    target: CallTarget,
    client: usize,
    stop: CancellationToken,
    completed_count: Arc<AtomicUsize>,
) -> Vec<Call> {
    let mut calls = Vec::new();
    // Clients start at different offsets, so that every kind of request is in flight at any time.
    for number in client.. {
        let request = request(&target, client, number);
        let key = matches!(request.kind, RequestKind::Write | RequestKind::Long)
            .then(|| format!("{client}-{number}"));
        let start = Instant::now();
        // A long operation may have run for seconds before the outage. `check` bounds the rest.
        let sent = api.request_within(
            &target.member,
            request.method,
            &request.path,
            request.body.as_ref(),
            key.as_deref(),
            WAIT_TIMEOUT,
        );
        let response = sent.await.map_err(|error| error.to_string());
        let end = Instant::now();
        completed_count.fetch_add(1, Ordering::Relaxed);
        calls.push(Call {
            request,
            start,
            end,
            response,
        });
        tokio::select! {
            () = stop.cancelled() => break,
            () = sleep(REQUEST_INTERVAL) => {}
        }
    }
    calls
}

/// Builds a client's request with this sequence number, from a cycle of 20 reads and writes.
fn request(target: &CallTarget, client: usize, number: usize) -> ApiRequest {
    let CallTarget {
        plan, node, body, ..
    } = target;
    let name = format!("made-{client}-{number}");
    let get = |kind, path: String| (kind, "GET", path, None);
    let (kind, method, path, body) = match number % 20 {
        0 => get(RequestKind::Local, "/cluster?consistency=local".to_owned()),
        1 => (
            RequestKind::Write,
            "POST",
            "/tokens".to_owned(),
            Some(json!({ "id": name, "role": "viewer" })),
        ),
        2 => get(RequestKind::Read, format!("/plans/{plan}")),
        3 => (
            RequestKind::Write,
            "POST",
            "/cluster/join-tokens".to_owned(),
            Some(json!({})),
        ),
        4 => get(
            RequestKind::Local,
            format!("/plans/{plan}?consistency=local"),
        ),
        5 => (
            RequestKind::Write,
            "POST",
            format!("/nodes/{node}/clear"),
            None,
        ),
        6 => get(RequestKind::Read, "/nodes".to_owned()),
        7 => (
            RequestKind::Write,
            "POST",
            "/plan".to_owned(),
            Some(body.clone()),
        ),
        8 => get(RequestKind::Local, "/nodes?consistency=local".to_owned()),
        9 => (
            RequestKind::Write,
            "POST",
            "/plans/p-999999/pause".to_owned(),
            None,
        ),
        10 => get(RequestKind::Read, format!("/plans/{plan}/explain")),
        11 => (
            RequestKind::Write,
            "DELETE",
            "/tokens/nobody".to_owned(),
            None,
        ),
        12 => get(
            RequestKind::Local,
            format!("/plans/{plan}/explain?consistency=local"),
        ),
        13 => (
            RequestKind::Long,
            "POST",
            "/plans/preview".to_owned(),
            Some(body.clone()),
        ),
        14 => get(RequestKind::Local, "/version?consistency=local".to_owned()),
        15 => (
            RequestKind::Long,
            "POST",
            format!("/cluster/members/{node}/promote"),
            None,
        ),
        16 => get(RequestKind::Read, "/version".to_owned()),
        17 => (
            RequestKind::Long,
            "POST",
            "/cluster/leader".to_owned(),
            Some(json!({ "to": node })),
        ),
        18 => get(RequestKind::Local, "/journal?limit=20".to_owned()),
        _ => get(RequestKind::Read, "/history".to_owned()),
    };
    let creates_token = (path == "/tokens" && method == "POST").then_some(name);
    ApiRequest {
        kind,
        method,
        path,
        body,
        creates_token,
    }
}

impl CallLog {
    /// Checks the calls that overlapped the outage between these two times, and prints them as a
    /// table. `tokens` holds the names of all tokens that exist at the end.
    pub fn check(&self, lost_at: Instant, restored_at: Instant, tokens: &BTreeSet<String>) {
        let during_outage = |call: &&Call| call.end > lost_at && call.start < restored_at;
        let during_outage: Vec<&Call> = self.0.iter().filter(during_outage).collect();
        let mut violations = Vec::new();
        let mut table: BTreeMap<String, usize> = BTreeMap::new();
        for call in &during_outage {
            // A request in flight at either end of the outage may have reached a quorum.
            let may_have_had_quorum = call.start < lost_at || call.end > restored_at;
            if let Err(why) = call.check(
                may_have_had_quorum,
                call.bounded_latency(lost_at, restored_at),
            ) {
                violations.push(format!("{why}: {call:?}"));
            }
            *table.entry(call.row()).or_default() += 1;
        }
        violations.extend(self.0.iter().filter_map(|call| call.contradiction(tokens)));
        // This count varies, because a request takes only a few milliseconds while there is a
        // quorum.
        let in_flight = during_outage
            .iter()
            .filter(|call| call.start < lost_at)
            .count();
        let slowest = during_outage.iter().map(|call| call.latency()).max();
        println!(
            "{} requests without quorum, {in_flight} of them in flight at its loss, the slowest {slowest:?}",
            during_outage.len()
        );
        for (row, count) in table {
            println!("{count:>5}  {row}");
        }
        assert!(
            violations.is_empty(),
            "{} invalid responses:\n{}",
            violations.len(),
            violations.join("\n")
        );
        assert!(
            during_outage.len() >= 100,
            "only {} requests",
            during_outage.len()
        );
    }
}

impl Call {
    fn latency(&self) -> Duration {
        self.end - self.start
    }

    /// Returns the HTTP status and the error code, or `None` if there was no response.
    fn status_and_code(&self) -> Option<(u16, &str)> {
        let response = self.response.as_ref().ok()?;
        let code = response.body.get("code").and_then(Value::as_str);
        Some((response.status.as_u16(), code.unwrap_or_default()))
    }

    /// Returns the part of the latency that falls into the outage. If the quorum returns just before
    /// the timeout, a request still has all its work to do.
    fn bounded_latency(&self, lost_at: Instant, restored_at: Instant) -> Duration {
        self.end.min(restored_at) - self.start.max(lost_at)
    }

    /// Checks that the response came in time and is valid for a member without a quorum.
    fn check(&self, may_have_had_quorum: bool, waited: Duration) -> Result<(), String> {
        if waited > MAX_LATENCY {
            return Err(format!("the response took {waited:?}"));
        }
        match (self.request.kind, self.status_and_code()) {
            (_, None) => Err("no response".to_owned()),
            (RequestKind::Local, Some((200, _))) => Ok(()),
            (RequestKind::Local, Some(_)) => Err("a local read failed".to_owned()),
            (_, Some((503, "quorum_lost" | "no_leader"))) => Ok(()),
            (RequestKind::Write | RequestKind::Long, Some((503, "outcome_unknown"))) => Ok(()),
            (_, Some((200..500, _))) if may_have_had_quorum => Ok(()),
            (_, Some((status, code))) => Err(format!("{status} {code}")),
        }
    }

    /// Reports a response that contradicts the final state: a rejected token exists, or a created
    /// one does not.
    fn contradiction(&self, tokens: &BTreeSet<String>) -> Option<String> {
        let name = self.request.creates_token.as_ref()?;
        let exists = tokens.contains(name);
        let contradicts = match self.status_and_code()? {
            (201, _) => !exists,
            (503, "quorum_lost" | "no_leader") => exists,
            _ => false,
        };
        contradicts.then(|| format!("{name} exists: {exists}, but {self:?}"))
    }

    /// Returns the call's row in the printed table.
    fn row(&self) -> String {
        let path = self.request.path.split('?').next().unwrap_or_default();
        let (status, code) = self.status_and_code().unwrap_or((0, "no response"));
        let kind = format!("{:?}", self.request.kind);
        format!(
            "{kind:<6} {:<6} {path:<32} {status} {code}",
            self.request.method
        )
    }
}
