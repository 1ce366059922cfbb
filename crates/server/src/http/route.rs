//! One row of the API: method, path, who may, and a handler from whose signature come what a request carries and
//! what it is answered. Reading a request and telling an answer happen here, so that a handler does neither.

use std::future::Future;

use aegis_updates_api::{Nothing, Success};
use aegis_updates_core::access::principal::Role;
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, Method, Response, StatusCode, header};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;
use utoipa::openapi::{Ref, RefOr, Schema};

use super::api::{BODY_MAX, BODY_TIME_MAX};
use super::call::{Answer, Call, json, malformed_body};
use super::error::Problem;
use super::kind::Kind;
use super::parameters::{Parameter, READ};

pub struct Route {
    pub method: Method,
    /// Below `PREFIX`; `{id}` is a plan, `{node}` a node, `{token}` a token, `{release}` its version or digest,
    /// `{sha256}` a program.
    pub path: &'static str,
    /// Whoever has a role that includes this one.
    pub role: Role,
    pub summary: &'static str,
    /// What may stand after the question mark.
    pub query: &'static [Parameter],
    /// It takes `If-Match`.
    pub revised: bool,
    pub body: Named,
    /// The body's media type.
    pub takes: &'static str,
    pub answer: Form,
    pub handle: Handle,
}

type Handle = Box<dyn Fn(Call, Body) -> BoxFuture<'static, Answer> + Send + Sync>;

/// A schema by its name, and how it and what it refers to are collected.
#[derive(Clone, Copy)]
pub struct Named {
    pub name: fn() -> String,
    pub collect: fn(&mut Vec<(String, RefOr<Schema>)>),
}

/// What is answered when all went well.
pub struct Form {
    pub statuses: &'static [u16],
    pub kind: &'static str,
    pub body: Named,
    /// It carries the revision as its `ETag`.
    pub tagged: bool,
}

pub const JSON: &str = "application/json";
pub const BYTES: &str = "application/octet-stream";
pub const EVENTS: &str = "text/event-stream";

/// How a route takes the body of its request. It is handed over unread: what takes JSON reads it whole, and what
/// takes a stream goes on while it arrives.
pub trait RequestBody: Sized + Send + 'static {
    const KIND: &'static str = JSON;

    fn described() -> Named;

    fn read(call: &mut Call, body: Body) -> impl Future<Output = Result<Self, Problem>> + Send;
}

/// What a handler answers.
pub trait Respond: Send + 'static {
    fn form() -> Form;

    fn respond(self) -> Response<Body>;
}

/// An act that answers `STATUS` when it did something, and 200 when that had been done before.
pub struct New<const STATUS: u16, T> {
    pub is_new: bool,
    pub body: T,
}

/// An answer with the revision of what it shows.
pub struct Tagged<T> {
    pub revision: u64,
    pub body: T,
}

/// A function from a call, and from the request's body where it has one. `Signature` tells the two apart.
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
    type Body = Nothing;
    type Answer = T;

    fn run(self, call: Call, _: Nothing) -> impl Future<Output = Result<T, Problem>> + Send {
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

/// The rows of one resource: method, path, role, what it is for, handler; then what else it takes, as in
/// `, query(PLANS)`.
macro_rules! routes {
    ($(
        $(#[$when:meta])*
        $method:ident $path:literal $role:ident $summary:literal $handler:path
        $(, $with:ident($($argument:expr)?))*;
    )*) => {
        pub fn routes() -> Vec<$crate::http::route::Route> {
            use aegis_updates_core::access::principal::Role;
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
    /// Reading takes a consistency, unless `query` says otherwise.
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
            revised: false,
            body: H::Body::described(),
            takes: H::Body::KIND,
            answer: H::Answer::form(),
            handle: Box::new(move |mut call, body| {
                Box::pin(async move {
                    let body = H::Body::read(&mut call, body).await?;
                    Ok(handler.run(call, body).await?.respond())
                })
            }),
        }
    }

    pub fn query(self, query: &'static [Parameter]) -> Self {
        Self { query, ..self }
    }

    pub fn revised(self) -> Self {
        Self {
            revised: true,
            ..self
        }
    }

    /// Whatever is no reading may be refused, repeated with a key and given a reason.
    pub fn is_write(&self) -> bool {
        self.method != Method::GET
    }
}

impl Named {
    pub const fn of<T: ToSchema>() -> Self {
        Self {
            name: || T::name().into_owned(),
            collect: |schemas| {
                schemas.push((T::name().into_owned(), T::schema()));
                T::schemas(schemas);
            },
        }
    }

    pub fn reference(self) -> RefOr<Schema> {
        Ref::from_schema_name((self.name)()).into()
    }
}

/// Read whole, as JSON; no body is an empty object.
impl<T: DeserializeOwned + ToSchema + Send + 'static> RequestBody for T {
    fn described() -> Named {
        Named::of::<T>()
    }

    async fn read(call: &mut Call, body: Body) -> Result<Self, Problem> {
        let bytes = whole(body).await?;
        call.key_over(&bytes)?;
        let bytes: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        serde_json::from_slice(bytes).map_err(|error| malformed_body(&error))
    }
}

impl<T: Serialize + ToSchema + Send + 'static> Respond for T {
    fn form() -> Form {
        Form {
            statuses: &[200],
            kind: JSON,
            body: Named::of::<T>(),
            tagged: false,
        }
    }

    fn respond(self) -> Response<Body> {
        json(StatusCode::OK, &Success::new(self))
    }
}

impl<const STATUS: u16, T: Respond> Respond for New<STATUS, T> {
    fn form() -> Form {
        Form {
            statuses: &[STATUS, 200],
            ..T::form()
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

impl<T: Respond> Respond for Tagged<T> {
    fn form() -> Form {
        Form {
            tagged: true,
            ..T::form()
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

async fn whole(body: Body) -> Result<Bytes, Problem> {
    let limited = http_body_util::Limited::new(body, BODY_MAX);
    let collected = http_body_util::BodyExt::collect(limited);
    let collected = tokio::time::timeout(BODY_TIME_MAX, collected).await;
    let late = |_| Kind::BodyTooSlow.problem("timed out reading the request body");
    match collected.map_err(late)? {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(Kind::BodyTooLarge
            .problem(format!(
                "the request body exceeds the limit of {BODY_MAX} bytes"
            ))),
        Err(error) => {
            Err(Kind::MalformedBody.problem(format!("failed to read the request body: {error}")))
        }
    }
}
