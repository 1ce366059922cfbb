//! Tests that an HTTP route can read its request body as a stream and respond before the body ends.
//! The test defines its own route and calls the handler directly, without a socket.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_api::{EmptyBody, WriteOutcome};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_server::testing::{Call, Problem, Query, RequestBody, Route, SchemaRef};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Method, Uri};
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout};

use super::TestServer;

/// A request body that is passed to the handler unbuffered.
struct StreamingBody(Body);

impl RequestBody for StreamingBody {
    fn body_schema() -> SchemaRef {
        SchemaRef::of::<EmptyBody>()
    }

    async fn read(_: &mut Call, body: Body) -> Result<Self, Problem> {
        Ok(Self(body))
    }
}

/// A handler that reads one chunk of the body. It uses `changed` to report that a chunk arrived.
async fn read_first_chunk(_: Call, body: StreamingBody) -> Result<WriteOutcome, Problem> {
    let chunk = body.0.into_data_stream().next().await;
    let changed = chunk.is_some_and(|chunk| chunk.is_ok());
    Ok(WriteOutcome { changed })
}

#[tokio::test]
async fn route_can_respond_before_body_ends() {
    let summary = "Read the first chunk of the body";
    let route = Route::new(
        Method::POST,
        "/parts",
        Role::Operator,
        summary,
        read_first_chunk,
    );
    // The request context that the router would normally build.
    let call = Call {
        api: TestServer::new().api,
        arrived: Instant::now(),
        principal: Principal::Host {
            member: MemberId(1),
            login: None,
        },
        method: Method::POST,
        uri: Uri::from_static("/parts"),
        params: BTreeMap::new(),
        headers: HeaderMap::new(),
        query: Query::parse("", &route).expect("an empty query is valid"),
        reason: None,
        idempotency_key: None,
    };
    // The body yields one chunk and then never ends.
    let first_chunk = Ok::<_, !>(Bytes::from_static(b"first"));
    let endless_body = stream::iter([first_chunk]).chain(stream::pending());
    let response = (route.handle)(call, Body::from_stream(endless_body));
    let response = timeout(Duration::from_secs(10), response).await;
    let response = response.expect("the handler does not wait for the rest of the body");
    assert_eq!(response.expect("a success").status(), 200);
}
