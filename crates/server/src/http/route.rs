//! Route definitions: the `routes!` macro, and the traits that derive a route's request and
//! response types from its handler's signature.
//!
//! Body parsing and response serialization happen here, so handlers deal only with typed values.

use std::future::Future;

use aegis_updates_api::{EmptyBody, Success};
use aegis_updates_host_os::text;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::limits::BACKUP_SIZE_MAX;
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, Method, Response, StatusCode, header};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;
use utoipa::openapi::{Ref, RefOr, Schema};

use super::call::{Call, HandlerResult, json, malformed_body};
use super::error::Problem;
use super::error_kind::Kind;
use super::field_length;
use super::list_length;
use super::parameters::{Parameter, READ};
use super::state::{BODY_MAX, BODY_TIMEOUT};

/// One API endpoint, with its handler and everything that the OpenAPI document says about it.
pub struct Route {
    pub method: Method,
    /// The path below the API prefix. `{id}` is a plan, `{node}` a node, `{token}` a token,
    /// `{release}` a release's version or digest, and `{sha256}` a binary's digest.
    pub path: &'static str,
    /// The required role. Any role that includes it is also accepted.
    pub role: Role,
    pub summary: &'static str,
    /// The accepted query parameters.
    pub query: &'static [Parameter],
    /// Whether the route accepts a plan revision in `If-Match`.
    pub accepts_if_match: bool,
    pub body: SchemaRef,
    /// The media type of the request body.
    pub body_media_type: &'static str,
    pub response: ResponseSpec,
    pub handle: BoxedHandler,
}

impl Route {
    /// Returns whether a caller with `role` may use this route.
    pub(crate) fn allows(&self, role: Role) -> bool {
        match role {
            Role::Cache => {
                self.path.starts_with("/cache/") || ["/whoami", "/journal"].contains(&self.path)
            }
            _ => role.includes(self.role),
        }
    }
}

/// A type-erased handler that parses the body, runs the typed handler and serializes its result.
type BoxedHandler = Box<dyn Fn(Call, Body) -> BoxFuture<'static, HandlerResult> + Send + Sync>;

/// A type-erased OpenAPI schema. `collect` appends the schema and every schema that it refers to.
#[derive(Clone, Copy)]
pub struct SchemaRef {
    pub name: fn() -> String,
    pub collect: fn(&mut Vec<(String, RefOr<Schema>)>),
}

/// Describes a route's successful response for the OpenAPI document.
pub struct ResponseSpec {
    pub statuses: &'static [u16],
    pub media_type: &'static str,
    pub body: SchemaRef,
    /// Whether the response has the plan's revision as its `ETag`.
    pub has_etag: bool,
}

pub(crate) const JSON: &str = "application/json";
pub(crate) const BYTES: &str = "application/octet-stream";
pub(crate) const EVENTS: &str = "text/event-stream";

/// A type that a handler can take as its request body. The body is passed in unread, so that JSON
/// types can buffer it and uploads can stream it.
pub trait RequestBody: Sized + Send + 'static {
    const MEDIA_TYPE: &'static str = JSON;

    fn body_schema() -> SchemaRef;

    fn read(call: &mut Call, body: Body) -> impl Future<Output = Result<Self, Problem>> + Send;
}

/// A type that a handler can return.
pub trait Respond: Send + 'static {
    fn response_spec() -> ResponseSpec;

    fn respond(self) -> Response<Body>;
}

/// A response with status `STATUS` if the request did something new, and 200 if it had already been
/// done.
pub(crate) struct Created<const STATUS: u16, T> {
    pub is_new: bool,
    pub body: T,
}

/// A response with the plan's revision as its `ETag`.
pub(crate) struct WithEtag<T> {
    pub revision: u64,
    pub body: T,
}

/// An async function that takes a `Call` and, optionally, a request body. `Signature` only keeps
/// the two blanket implementations from overlapping.
pub trait Handler<Signature>: Copy + Send + Sync + 'static {
    type Body: RequestBody;
    type Answer: Respond;

    fn run(
        self,
        call: Call,
        body: Self::Body,
    ) -> impl Future<Output = Result<Self::Answer, Problem>> + Send;
}

impl<F, W, T> Handler<fn(Call) -> T> for F
where
    F: Fn(Call) -> W + Copy + Send + Sync + 'static,
    W: Future<Output = Result<T, Problem>> + Send,
    T: Respond,
{
    type Body = EmptyBody;
    type Answer = T;

    fn run(self, call: Call, _: EmptyBody) -> impl Future<Output = Result<T, Problem>> + Send {
        self(call)
    }
}

impl<F, B, W, T> Handler<fn(Call, B) -> T> for F
where
    F: Fn(Call, B) -> W + Copy + Send + Sync + 'static,
    B: RequestBody,
    W: Future<Output = Result<T, Problem>> + Send,
    T: Respond,
{
    type Body = B;
    type Answer = T;

    fn run(self, call: Call, body: B) -> impl Future<Output = Result<T, Problem>> + Send {
        self(call, body)
    }
}

/// Defines `routes()` for one resource. Each row has a method, path, role, summary and handler,
/// optionally followed by `Route` builder calls such as `, query(PLANS)`.
macro_rules! routes {
    ($(
        $(#[$when:meta])*
        $method:ident $path:literal $role:ident $summary:literal $handler:path
        $(, $with:ident($($argument:expr)?))*;
    )*) => {
        pub(crate) fn routes() -> Vec<$crate::http::route::Route> {
            use aegis_updates_model::access::principal::Role;
            vec![$(
                $(#[$when])*
                $crate::http::route::Route::new(
                    axum::http::Method::$method, $path, Role::$role, $summary, $handler,
                )$(.$with($($argument)?))*
            ),*]
        }
    };
}

pub(crate) use routes;

impl Route {
    /// Creates a route. A GET route accepts the `consistency` parameter unless `query` overrides
    /// that.
    pub fn new<S: 'static, H: Handler<S>>(
        method: Method,
        path: &'static str,
        role: Role,
        summary: &'static str,
        handler: H,
    ) -> Self {
        Self {
            query: if method == Method::GET { READ } else { &[] },
            method,
            path,
            role,
            summary,
            accepts_if_match: false,
            body: H::Body::body_schema(),
            body_media_type: H::Body::MEDIA_TYPE,
            response: H::Answer::response_spec(),
            handle: Box::new(move |mut call, body| {
                Box::pin(async move {
                    let body = H::Body::read(&mut call, body).await?;
                    Ok(handler.run(call, body).await?.respond())
                })
            }),
        }
    }

    pub(crate) fn query(self, query: &'static [Parameter]) -> Self {
        Self { query, ..self }
    }

    pub(crate) fn accepts_if_match(self) -> Self {
        Self {
            accepts_if_match: true,
            ..self
        }
    }

    /// Returns true for every method but GET. Such a request accepts an idempotency key and a
    /// reason, and the state machine may reject it.
    pub fn is_write(&self) -> bool {
        self.method != Method::GET
    }
}

impl SchemaRef {
    pub const fn of<T: ToSchema>() -> Self {
        Self {
            name: || T::name().into_owned(),
            collect: |schemas| {
                schemas.push((T::name().into_owned(), T::schema()));
                T::schemas(schemas);
            },
        }
    }

    pub(crate) fn reference(self) -> RefOr<Schema> {
        Ref::from_schema_name((self.name)()).into()
    }
}

/// Buffers the body and parses it as JSON. An empty body is treated as `{}`.
impl<T: DeserializeOwned + ToSchema + Send + 'static> RequestBody for T {
    fn body_schema() -> SchemaRef {
        SchemaRef::of::<T>()
    }

    async fn read(call: &mut Call, body: Body) -> Result<Self, Problem> {
        let bytes = read_body(body, body_max(call)).await?;
        call.set_idempotency_key(&bytes)?;
        let text = decode_body(bytes, body_max(call))?;
        let bytes = if text.is_empty() { "{}" } else { &text }.as_bytes();
        // Serde would fill a struct from an array. Some clients encode an empty object as `[]`.
        if bytes.trim_ascii().starts_with(b"[") && bytes.trim_ascii() != b"[]" {
            return Err(Kind::MalformedBody.problem("the request body must be a JSON object"));
        }
        let request = serde_json::from_slice(bytes).map_err(|error| malformed_body(&error))?;
        field_length::check(call.uri.path(), bytes)?;
        list_length::check(bytes)?;
        Ok(request)
    }
}

impl<T: Serialize + ToSchema + Send + 'static> Respond for T {
    fn response_spec() -> ResponseSpec {
        ResponseSpec {
            statuses: &[200],
            media_type: JSON,
            body: SchemaRef::of::<T>(),
            has_etag: false,
        }
    }

    fn respond(self) -> Response<Body> {
        json(StatusCode::OK, &Success::new(self))
    }
}

impl<const STATUS: u16, T: Respond> Respond for Created<STATUS, T> {
    fn response_spec() -> ResponseSpec {
        ResponseSpec {
            statuses: &[STATUS, 200],
            ..T::response_spec()
        }
    }

    fn respond(self) -> Response<Body> {
        let mut response = self.body.respond();
        if self.is_new {
            *response.status_mut() = StatusCode::from_u16(STATUS).unwrap_or_default();
        }
        response
    }
}

impl<T: Respond> Respond for WithEtag<T> {
    fn response_spec() -> ResponseSpec {
        ResponseSpec {
            has_etag: true,
            ..T::response_spec()
        }
    }

    fn respond(self) -> Response<Body> {
        let mut response = self.body.respond();
        if let Ok(tag) = HeaderValue::from_str(&format!("\"{}\"", self.revision)) {
            response.headers_mut().insert(header::ETAG, tag);
        }
        response
    }
}

/// Returns the size limit of a JSON body. Only an administrator can send a backup or a repository's
/// metadata.
fn body_max(call: &Call) -> usize {
    match call.uri.path().strip_prefix(aegis_updates_api::PREFIX) {
        Some("/records" | "/releases" | "/roots") => BACKUP_SIZE_MAX,
        _ => BODY_MAX,
    }
}

/// Buffers a request body, enforcing the size limit and the timeout.
async fn read_body(body: Body, size_max: usize) -> Result<Bytes, Problem> {
    let limited = http_body_util::Limited::new(body, size_max);
    let collected = http_body_util::BodyExt::collect(limited);
    let collected = tokio::time::timeout(BODY_TIMEOUT, collected).await;
    let timed_out = |_| Kind::BodyTooSlow.problem("timed out reading the request body");
    match collected.map_err(timed_out)? {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(too_large(size_max)),
        Err(error) => {
            Err(Kind::MalformedBody.problem(format!("failed to read the request body: {error}")))
        }
    }
}

/// Converts a body to UTF-8. UTF-16 can grow in the process, so the size limit applies again.
fn decode_body(bytes: Bytes, size_max: usize) -> Result<String, Problem> {
    let text = text::decode(&bytes)
        .map_err(|error| Kind::MalformedBody.problem(format!("invalid request body: {error}")))?;
    if text.len() > size_max {
        return Err(too_large(size_max));
    }
    Ok(text)
}

fn too_large(size_max: usize) -> Problem {
    Kind::BodyTooLarge.problem(format!(
        "the request body exceeds the limit of {size_max} bytes"
    ))
}
