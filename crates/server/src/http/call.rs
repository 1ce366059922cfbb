//! `Call`, the authenticated request that a handler receives, and parsers for its path, query and
//! headers.
//!
//! Malformed input is rejected here as a client error and never reaches `control::service`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use aegis_updates_api::member::{Consistency, StateRead};
use aegis_updates_api::nodes::Hosts;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_cluster::state_machine::submission::RequestKey;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::{MalformedDuration, Millis};
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::limits::{REASON_LENGTH_MAX, REQUEST_KEY_LENGTH_MAX};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, header};
use clap::ValueEnum as _;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::error::Problem;
use super::error_kind::Kind;
use super::route::{JSON, Route};
use super::state::ApiState;
use crate::control::service;

pub(crate) type HandlerResult = Result<Response<Body>, Problem>;

/// An authenticated and authorized request, with helpers to read the cluster state and submit
/// commands for its caller.
pub struct Call {
    pub api: Arc<ApiState>,
    pub arrived: Instant,
    pub principal: Principal,
    pub method: Method,
    pub uri: Uri,
    /// The path parameters, such as `id` in `/plans/{id}`.
    pub params: BTreeMap<String, String>,
    pub headers: HeaderMap,
    pub query: Query,
    /// The `X-Reason` header of a write.
    pub reason: Option<String>,
    /// The idempotency key of a write. Set once the body has been read.
    pub idempotency_key: Option<RequestKey>,
}

/// The query parameters. Each is accepted by the route and appears only once.
pub struct Query(BTreeMap<String, String>);

/// Builds a JSON response.
pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response<Body> {
    // Responses are plain data with string keys, so serialization cannot fail.
    let body = serde_json::to_vec(body).unwrap_or_default();
    let mut response = typed_response(JSON, Body::from(body));
    *response.status_mut() = status;
    response
}

/// Builds a `200 OK` response with the given content type.
pub(crate) fn typed_response(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let content_type = HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

impl Call {
    /// Parses the `{id}` path parameter.
    pub(crate) fn plan(&self) -> Result<PlanId, Problem> {
        plan_id(self.param("id"))
    }

    /// Parses the `{node}` path parameter.
    pub(crate) fn node(&self) -> Result<NodeName, Problem> {
        node_name(self.param("node"))
    }

    pub(crate) fn param(&self, name: &str) -> &str {
        self.params.get(name).map_or("", String::as_str)
    }

    /// Reads the cluster state with the requested consistency, which defaults to linearizable.
    pub(crate) async fn read(&self) -> Result<StateRead, Problem> {
        Ok(self.api.core.read(self.query.consistency()?).await?)
    }

    /// Runs a future until the request's deadline, and returns `None` on timeout.
    ///
    /// The deadline is the longest that a request may wait without a quorum, measured from its
    /// arrival. Use this for work after the first read or write, which may already have used all of
    /// that time.
    pub(crate) async fn before_deadline<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let deadline = self.arrived + self.api.core.response_timeout();
        timeout_at(deadline, future).await.ok()
    }

    /// Reads a state that includes this request's writes, and returns it with `true`. If no quorum
    /// confirms the read in time, returns the local state with `false`. A committed write stays
    /// committed either way.
    pub(crate) async fn read_back(&self) -> Result<(StateRead, bool), Problem> {
        let core = &self.api.core;
        match self
            .before_deadline(core.read(Consistency::Linearizable))
            .await
        {
            Some(Ok(state_read)) => Ok((state_read, true)),
            Some(Err(_)) | None => Ok((core.read(Consistency::Local).await?, false)),
        }
    }

    /// Returns the leader's view of every host, or an empty map if it does not respond in time.
    pub(crate) async fn hosts(&self) -> Hosts {
        self.before_deadline(self.api.core.hosts())
            .await
            .unwrap_or_default()
    }

    /// Submits the request's main command under its idempotency key.
    pub(crate) async fn submit(&self, command: impl Into<Command>) -> Result<Reply, Problem> {
        self.submit_keyed(command.into(), self.idempotency_key.clone())
            .await
    }

    /// Submits an auxiliary command without the idempotency key, which is reserved for the
    /// request's main command.
    pub(crate) async fn submit_unkeyed(
        &self,
        command: impl Into<Command>,
    ) -> Result<Reply, Problem> {
        self.submit_keyed(command.into(), None).await
    }

    async fn submit_keyed(
        &self,
        command: Command,
        request: Option<RequestKey>,
    ) -> Result<Reply, Problem> {
        let write = service::WriteRequest {
            actor: self.principal.clone(),
            reason: self.reason.clone(),
            request,
            command,
        };
        Ok(self.api.core.submit(write).await?)
    }

    /// Stores the `Idempotency-Key` of a write, with a digest of the method, URI and body. The
    /// digest detects a key that is reused for a different request.
    pub(crate) fn set_idempotency_key(&mut self, body: &[u8]) -> Result<(), Problem> {
        let header_value = self.headers.get("idempotency-key");
        let Some(header_value) = header_value.filter(|_| self.method != Method::GET) else {
            return Ok(());
        };
        let is_valid_key = |key: &&str| {
            (1..=REQUEST_KEY_LENGTH_MAX).contains(&key.len())
                && key.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let key = header_value
            .to_str()
            .ok()
            .filter(is_valid_key)
            .ok_or_else(|| {
                Kind::MalformedIdempotencyKey.problem("invalid Idempotency-Key header")
            })?;
        let query = self.uri.query().unwrap_or_default();
        let mut request = format!("{} {}?{query}\n", self.method, self.uri.path()).into_bytes();
        request.extend_from_slice(body);
        self.idempotency_key = Some(RequestKey {
            key: key.to_owned(),
            body: Digest::of(&request),
        });
        Ok(())
    }

    /// Returns the plan revision in the `If-Match` header, if there is one.
    pub(crate) fn if_match(&self) -> Result<Option<u64>, Problem> {
        let Some(header_value) = self.headers.get(header::IF_MATCH) else {
            return Ok(None);
        };
        let text = header_value.to_str().unwrap_or_default().trim_matches('"');
        let to_problem =
            |_| Kind::MalformedRevision.problem("the If-Match header is not a valid plan revision");
        text.parse().map(Some).map_err(to_problem)
    }
}

/// Parses the `X-Reason` header as UTF-8.
pub(crate) fn reason(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(header_value) = headers.get("x-reason") else {
        return Ok(None);
    };
    let to_problem = |_| Kind::MalformedReason.problem("the X-Reason header is not valid UTF-8");
    let text = std::str::from_utf8(header_value.as_bytes()).map_err(to_problem)?;
    // The state machine also checks the length, but it returns the stored result of a repeated
    // request without checking the reason again.
    if text.chars().count() > REASON_LENGTH_MAX {
        let limit = REASON_LENGTH_MAX;
        return Err(Refusal::ReasonTooLong { limit }.into());
    }
    Ok(Some(text.to_owned()))
}

impl Query {
    /// Parses a query string, rejecting unknown and duplicate parameters.
    pub fn parse(text: &str, route: &Route) -> Result<Self, Problem> {
        let mut parameters = BTreeMap::new();
        for (name, value) in url::form_urlencoded::parse(text.as_bytes()) {
            if !route.query.iter().any(|(accepted, _)| *accepted == name) {
                let accepted: Vec<_> = route.query.iter().map(|(accepted, _)| *accepted).collect();
                let help = if accepted.is_empty() {
                    "remove it; this route accepts no query parameters".to_owned()
                } else {
                    format!("this route accepts: {}", accepted.join(", "))
                };
                let message = format!("unknown query parameter `{name}`");
                return Err(Kind::UnknownParameter.problem(message).help(help));
            }
            if parameters
                .insert(name.to_string(), value.into_owned())
                .is_some()
            {
                let message = format!("duplicate query parameter `{name}`");
                return Err(Kind::DuplicateParameter.problem(message));
            }
        }
        Ok(Self(parameters))
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Parses the parameter `name`, if present. An invalid value is reported as an error of `kind`.
    pub(crate) fn parsed<T: FromStr<Err: Display>>(
        &self,
        name: &str,
        kind: Kind,
    ) -> Result<Option<T>, Problem> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };
        text.parse()
            .map(Some)
            .map_err(|error| kind.problem(format!("invalid query parameter `{name}`: {error}")))
    }

    pub(crate) fn consistency(&self) -> Result<Consistency, Problem> {
        let Some(text) = self.text("consistency") else {
            return Ok(Consistency::Linearizable);
        };
        // `false`: the match is case-sensitive.
        Consistency::from_str(text, false).map_err(|_| {
            Kind::MalformedParameter
                .problem(format!(
                    "unknown consistency level `{}`",
                    truncate_input(text)
                ))
                .help("use `linearizable` or `local`")
        })
    }

    /// Returns the page size: 100 by default, and at most 1,000.
    pub(crate) fn limit(&self) -> Result<usize, Problem> {
        let requested: Option<usize> = self.parsed("limit", Kind::MalformedParameter)?;
        match requested.unwrap_or(100) {
            limit @ 1..=1_000 => Ok(limit),
            other => Err(Kind::MalformedParameter
                .problem(format!("limit {other} is out of range"))
                .help("use a limit from 1 to 1000")),
        }
    }
}

pub(crate) fn plan_id(text: &str) -> Result<PlanId, Problem> {
    // Clients of the Aegis database's own updater send plan IDs as UUIDs. No plan here has that
    // form, so report "not found" instead of a syntax error.
    let is_hex = |part: &str| part.bytes().all(|byte| byte.is_ascii_hexdigit());
    if text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.split('-').all(is_hex) {
        // `PlanId(0)` is a placeholder. The message is replaced below.
        let mut unknown = Problem::from(Refusal::UnknownPlan { plan: PlanId(0) });
        unknown.body.error = format!("plan {text} not found");
        return Err(unknown);
    }
    text.parse().map_err(|_| {
        Kind::MalformedPlanId.problem(format!("`{}` is not a valid plan ID", truncate_input(text)))
    })
}

pub(crate) fn node_name(text: &str) -> Result<NodeName, Problem> {
    text.parse().map_err(|_| {
        Kind::MalformedName.problem(format!("`{}` is not a valid name", truncate_input(text)))
    })
}

/// Parses a list of node names, rejecting duplicates. An empty list is passed on, and the state
/// machine rejects it.
pub(crate) fn parse_node_names(names: &[String]) -> Result<BTreeSet<NodeName>, Problem> {
    let mut set = BTreeSet::new();
    for text in names {
        let name = node_name(text)?;
        if !set.insert(name) {
            return Err(
                Kind::DuplicateNodes.problem(format!("node {text} is listed more than once"))
            );
        }
    }
    Ok(set)
}

pub(crate) fn duration(text: &str) -> Result<Millis, Problem> {
    let to_problem = |error: MalformedDuration| Kind::MalformedDuration.problem(error.to_string());
    text.parse().map_err(to_problem)
}

/// Checks that a duration is greater than zero and at most `longest`.
pub(crate) fn check_duration_range(time: Millis, longest: Millis) -> Result<Millis, Problem> {
    if time.0 > 0 && time <= longest {
        return Ok(time);
    }
    let problem = Kind::MalformedDuration.problem(format!(
        "duration {time} is out of range: it must be greater than 0 and at most {longest}"
    ));
    Err(problem.help(format!("use a duration of up to {longest}")))
}

pub(crate) fn malformed_body(error: &serde_json::Error) -> Problem {
    let text = error.to_string();
    if text.starts_with("unknown field") {
        return Kind::UnknownField.problem(text);
    }
    Kind::MalformedBody.problem(format!("invalid request body: {text}"))
}

/// Truncates client input so that it can be quoted in an error message.
pub(crate) fn truncate_input(text: &str) -> String {
    text.chars().take(80).collect()
}
