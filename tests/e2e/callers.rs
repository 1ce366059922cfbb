//! API clients that keep calling one member while the other members are down. They record each
//! request, its latency and its response, and `CallLog::check` verifies the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_testbed::api::{Answer, Api};
use aegis_updates_testbed::stage::PATIENCE;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The write timeout plus the allowed margin.
const ANSWERED_WITHIN: Duration = Duration::from_millis(2_500);
/// Enough clients that some requests are always in flight, even if most wait for two seconds.
const CLIENTS: usize = 40;
/// The clients share several tokens because each principal is limited to 50 requests per second.
const PRINCIPALS: usize = 8;
/// Delay between two requests of one client.
const PACE: Duration = Duration::from_millis(150);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A read that the member serves from its own state.
    Local,
    Read,
    Write,
    /// An operation that may take longer than a write while there is a quorum.
    Long,
}

#[derive(Debug, Clone)]
struct Ask {
    kind: Kind,
    method: &'static str,
    path: String,
    body: Option<Value>,
    /// The name of the token that the request creates, if any.
    makes: Option<String>,
}

/// A request with its timing and response.
#[derive(Debug)]
struct Asked {
    ask: Ask,
    start: Instant,
    end: Instant,
    answer: Result<Answer, String>,
}

/// A set of running clients.
pub struct Callers {
    stop: CancellationToken,
    answered: Arc<AtomicUsize>,
    clients: JoinSet<Vec<Asked>>,
}

/// Every call that the clients made.
pub struct Asks(Vec<Asked>);

/// The member to call, and the objects that the requests refer to.
#[derive(Debug, Clone)]
pub struct Subject {
    pub member: String,
    pub plan: String,
    /// A node whose update has not started. No request about it changes anything.
    pub node: String,
    /// A request body for a plan like the active one.
    pub body: Value,
}

/// Creates the clients' tokens. Call this while the cluster still has a quorum.
pub async fn principals(api: &Api) -> Vec<Api> {
    let mut principals = Vec::new();
    for number in 0..PRINCIPALS {
        let name = format!("caller-{number}");
        let body = json!({ "id": name, "role": "admin" });
        let made = api.post("/tokens", &body, &name, PATIENCE).await.unwrap();
        principals.push(Api {
            token: made["secret"].as_str().unwrap().to_owned(),
            ..api.clone()
        });
    }
    principals
}

impl Callers {
    pub fn start(principals: &[Api], subject: &Subject) -> Self {
        let stop = CancellationToken::new();
        let answered = Arc::new(AtomicUsize::new(0));
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            clients.spawn(call(
                principals[number % principals.len()].clone(),
                subject.clone(),
                number,
                stop.clone(),
                Arc::clone(&answered),
            ));
        }
        Self {
            stop,
            answered,
            clients,
        }
    }

    /// Returns the number of requests completed so far.
    pub fn answered(&self) -> usize {
        self.answered.load(Ordering::Relaxed)
    }

    pub async fn finish(self) -> Asks {
        self.stop.cancel();
        Asks(
            self.clients
                .join_all()
                .await
                .into_iter()
                .flatten()
                .collect(),
        )
    }
}

async fn call(
    api: Api,
    subject: Subject,
    client: usize,
    stop: CancellationToken,
    answered: Arc<AtomicUsize>,
) -> Vec<Asked> {
    let mut asks = Vec::new();
    // Clients start at different offsets, so that every kind of request is in flight at any time.
    for number in client.. {
        let ask = ask(&subject, client, number);
        let key =
            matches!(ask.kind, Kind::Write | Kind::Long).then(|| format!("{client}-{number}"));
        let start = Instant::now();
        let sent = api.at(
            &subject.member,
            ask.method,
            &ask.path,
            ask.body.as_ref(),
            key.as_deref(),
        );
        let answer = sent.await.map_err(|error| error.to_string());
        let end = Instant::now();
        answered.fetch_add(1, Ordering::Relaxed);
        asks.push(Asked {
            ask,
            start,
            end,
            answer,
        });
        tokio::select! {
            () = stop.cancelled() => break,
            () = sleep(PACE) => {}
        }
    }
    asks
}

/// Builds a client's request with this sequence number. Reads and writes alternate.
fn ask(subject: &Subject, client: usize, number: usize) -> Ask {
    let Subject {
        plan, node, body, ..
    } = subject;
    let name = format!("made-{client}-{number}");
    let get = |kind, path: String| (kind, "GET", path, None);
    let (kind, method, path, body) = match number % 20 {
        0 => get(Kind::Local, "/cluster?consistency=local".to_owned()),
        1 => (
            Kind::Write,
            "POST",
            "/tokens".to_owned(),
            Some(json!({ "id": name, "role": "viewer" })),
        ),
        2 => get(Kind::Read, format!("/plans/{plan}")),
        3 => (
            Kind::Write,
            "POST",
            "/cluster/join-tokens".to_owned(),
            Some(json!({})),
        ),
        4 => get(Kind::Local, format!("/plans/{plan}?consistency=local")),
        5 => (Kind::Write, "POST", format!("/nodes/{node}/clear"), None),
        6 => get(Kind::Read, "/nodes".to_owned()),
        7 => (Kind::Write, "POST", "/plan".to_owned(), Some(body.clone())),
        8 => get(Kind::Local, "/nodes?consistency=local".to_owned()),
        9 => (
            Kind::Write,
            "POST",
            "/plans/p-999999/pause".to_owned(),
            None,
        ),
        10 => get(Kind::Read, format!("/plans/{plan}/explain")),
        11 => (Kind::Write, "DELETE", "/tokens/nobody".to_owned(), None),
        12 => get(
            Kind::Local,
            format!("/plans/{plan}/explain?consistency=local"),
        ),
        13 => (
            Kind::Long,
            "POST",
            "/plans/preview".to_owned(),
            Some(body.clone()),
        ),
        14 => get(Kind::Local, "/version?consistency=local".to_owned()),
        15 => (
            Kind::Long,
            "POST",
            format!("/cluster/members/{node}/promote"),
            None,
        ),
        16 => get(Kind::Read, "/version".to_owned()),
        17 => (
            Kind::Long,
            "POST",
            "/cluster/leader".to_owned(),
            Some(json!({ "to": node })),
        ),
        18 => get(Kind::Local, "/journal?limit=20".to_owned()),
        _ => get(Kind::Read, "/history".to_owned()),
    };
    let makes = (path == "/tokens" && method == "POST").then_some(name);
    Ask {
        kind,
        method,
        path,
        body,
        makes,
    }
}

impl Asks {
    /// Checks the calls that overlapped the outage from `lost` to `restored`, and prints them as a
    /// table. `tokens` holds the names of all tokens that exist at the end.
    pub fn judge(&self, lost: Instant, restored: Instant, tokens: &BTreeSet<String>) {
        let meanwhile = |asked: &&Asked| asked.end > lost && asked.start < restored;
        let meanwhile: Vec<&Asked> = self.0.iter().filter(meanwhile).collect();
        let mut bad = Vec::new();
        let mut table: BTreeMap<String, usize> = BTreeMap::new();
        for asked in &meanwhile {
            // A request in flight at either end of the outage may have reached a quorum.
            let met_quorum = asked.start < lost || asked.end > restored;
            if let Err(why) = asked.verdict(met_quorum, asked.waited(lost, restored)) {
                bad.push(format!("{why}: {asked:?}"));
            }
            *table.entry(asked.row()).or_default() += 1;
        }
        bad.extend(self.0.iter().filter_map(|asked| asked.lied(tokens)));
        // This count varies, because a request takes only a few milliseconds while there is a
        // quorum.
        let in_flight = meanwhile.iter().filter(|asked| asked.start < lost).count();
        let slowest = meanwhile.iter().map(|asked| asked.took()).max();
        println!(
            "{} requests without quorum, {in_flight} of them in flight at its loss, the slowest {slowest:?}",
            meanwhile.len()
        );
        for (row, count) in table {
            println!("{count:>5}  {row}");
        }
        assert!(
            bad.is_empty(),
            "{} bad answers:\n{}",
            bad.len(),
            bad.join("\n")
        );
        assert!(meanwhile.len() >= 100, "only {} requests", meanwhile.len());
    }
}

impl Asked {
    fn took(&self) -> Duration {
        self.end - self.start
    }

    fn code(&self) -> Option<(u16, &str)> {
        let answer = self.answer.as_ref().ok()?;
        let code = answer.body.get("code").and_then(Value::as_str);
        Some((answer.status.as_u16(), code.unwrap_or_default()))
    }

    /// Returns the part of the latency that must be bounded. For `Kind::Long` that is only the time
    /// without a quorum.
    fn waited(&self, lost: Instant, restored: Instant) -> Duration {
        match self.ask.kind {
            Kind::Long => self.end.min(restored) - self.start.max(lost),
            Kind::Local | Kind::Read | Kind::Write => self.took(),
        }
    }

    fn verdict(&self, met_quorum: bool, waited: Duration) -> Result<(), String> {
        if waited > ANSWERED_WITHIN {
            return Err(format!("answered after {waited:?}"));
        }
        match (self.ask.kind, self.code()) {
            (_, None) => Err("not answered".to_owned()),
            (Kind::Local, Some((200, _))) => Ok(()),
            (Kind::Local, Some(_)) => Err("a local read failed".to_owned()),
            (_, Some((503, "quorum_lost" | "no_leader"))) => Ok(()),
            (Kind::Write | Kind::Long, Some((503, "outcome_unknown"))) => Ok(()),
            (_, Some((200..500, _))) if met_quorum => Ok(()),
            (_, Some((status, code))) => Err(format!("{status} {code}")),
        }
    }

    /// Reports a response that contradicts the final state: a rejected token exists, or a created
    /// one does not.
    fn lied(&self, tokens: &BTreeSet<String>) -> Option<String> {
        let name = self.ask.makes.as_ref()?;
        let exists = tokens.contains(name);
        let lie = match self.code()? {
            (201, _) => !exists,
            (503, "quorum_lost" | "no_leader") => exists,
            _ => false,
        };
        lie.then(|| format!("{name} exists: {exists}, but {self:?}"))
    }

    fn row(&self) -> String {
        let path = self.ask.path.split('?').next().unwrap_or_default();
        let (status, code) = self.code().unwrap_or((0, "no answer"));
        let kind = format!("{:?}", self.ask.kind);
        format!(
            "{kind:<6} {:<6} {path:<32} {status} {code}",
            self.ask.method
        )
    }
}
