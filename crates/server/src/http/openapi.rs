//! Generates the OpenAPI document from the route table.
//!
//! The document is served without authentication, so it does not reveal the product's version.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use aegis_updates_api::PREFIX;
use aegis_updates_api::problem::Problem;
use aegis_updates_api::schema::{CacheKey, Holder, Version};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId, ScopeName, SnapshotId};
use aegis_updates_model::base::limits::REASON_LENGTH_MAX;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::plans::gates::Gate;
use axum::body::Body;
use axum::http::{Response, StatusCode};
use utoipa::openapi::content::ContentBuilder;
use utoipa::openapi::header::{Header, HeaderBuilder};
use utoipa::openapi::path::{
    HttpMethod, Operation, OperationBuilder, Parameter, ParameterBuilder, ParameterIn, PathItem,
};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::response::ResponseBuilder;
use utoipa::openapi::schema::{ComponentsBuilder, Object, ObjectBuilder, OneOfBuilder, Type};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{InfoBuilder, OpenApi, OpenApiBuilder, Paths, RefOr, Required, Schema};

use super::call::typed_response;
use super::error;
use super::route::{BYTES, EVENTS, JSON, Route, SchemaRef};
use super::router::ROUTES;

pub const PATH: &str = "/openapi.json";
const SCHEME: &str = "token";
/// The error statuses that any route can return: malformed request, invalid token, wrong role, body
/// too slow, body too large, rate limited, internal error and no quorum.
const COMMON_ERROR_STATUSES: [u16; 8] = [400, 401, 403, 408, 413, 429, 500, 503];
const PROBLEM: SchemaRef = SchemaRef::of::<Problem>();
/// The schema of each path parameter. Token IDs and scope names have the same syntax as node names,
/// so they share the `NodeName` schema.
const PATH_PARAMETERS: [(&str, SchemaRef); 11] = [
    ("id", SchemaRef::of::<PlanId>()),
    ("node", SchemaRef::of::<NodeName>()),
    ("gate", SchemaRef::of::<Gate>()),
    ("token", SchemaRef::of::<NodeName>()),
    ("release", SchemaRef::of::<Version>()),
    ("sha256", SchemaRef::of::<Digest>()),
    ("scope", SchemaRef::of::<ScopeName>()),
    ("snapshot", SchemaRef::of::<SnapshotId>()),
    ("hold", SchemaRef::of::<Holder>()),
    ("key", SchemaRef::of::<CacheKey>()),
    ("copy", SchemaRef::of::<CopyId>()),
];

type Schemas = BTreeMap<String, RefOr<Schema>>;

pub(crate) async fn serve() -> Response<Body> {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    // The document is plain data with string keys, so serialization cannot fail.
    let document = DOCUMENT.get_or_init(|| document().to_json().unwrap_or_default());
    typed_response(JSON, Body::from(document.as_str()))
}

pub(crate) fn document() -> OpenApi {
    let schemas = schemas();
    let mut paths = Paths::new();
    for route in ROUTES.iter() {
        let item = PathItem::new(method_of(route), describe_operation(route, &schemas));
        let path_entry = paths.paths.entry(format!("{PREFIX}{}", route.path));
        path_entry.or_default().merge_operations(item);
    }
    let scheme = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some(
            "A token secret from `aegis-updates token create --role ROLE`.",
        ))
        .build();
    let components = ComponentsBuilder::new()
        .schemas_from_iter(schemas)
        .security_scheme(SCHEME, SecurityScheme::Http(scheme))
        .build();
    let info = InfoBuilder::new()
        .title("aegis-updates")
        .version("v1")
        .description(Some("Rolling updates for quorum-based database clusters."))
        .build();
    let mut document = OpenApiBuilder::new()
        .info(info)
        .paths(paths)
        .components(Some(components))
        .build();
    document.extensions = Some([("x-error-codes", error::catalog())].into_iter().collect());
    document
}

/// Collects every schema that the routes use, directly or indirectly. Names must be unique, or one
/// schema would overwrite another.
fn schemas() -> Schemas {
    let mut collected = Vec::new();
    (PROBLEM.collect)(&mut collected);
    for (_, schema_ref) in PATH_PARAMETERS {
        (schema_ref.collect)(&mut collected);
    }
    for route in ROUTES.iter() {
        let query = route.query.iter().map(|(_, schema_ref)| schema_ref);
        for schema_ref in query.chain([&route.body, &route.response.body]) {
            (schema_ref.collect)(&mut collected);
        }
    }
    let mut schemas = Schemas::new();
    for (name, schema) in collected {
        let previous = schemas.insert(name.clone(), schema.clone());
        debug_assert!(
            previous.is_none_or(|previous| previous == schema),
            "two schemas are named {name}"
        );
    }
    for route in ROUTES
        .iter()
        .filter(|route| route.response.media_type == JSON)
    {
        let schema = schemas.get_mut(&(route.response.body.name)());
        if let Some(RefOr::T(Schema::Object(body_schema))) = schema {
            add_success_field(body_schema);
        }
    }
    schemas.values_mut().for_each(move_defaults_to_descriptions);
    schemas
}

/// Replaces each `default` keyword that `#[serde(default)]` produces with a sentence.
///
/// Generators drop a model whose field defaults to an object. They also send every other default
/// explicitly, which differs from omitting the field: an edit of one deadline would reset the rest.
fn move_defaults_to_descriptions(schema: &mut RefOr<Schema>) {
    let (default, description) = match schema {
        RefOr::Ref(reference) => {
            if let Some(sentence) = describe_default(reference.default.take()) {
                let text = format!("{} {sentence}", reference.description);
                reference.description = text.trim_start().to_owned();
            }
            return;
        }
        RefOr::T(Schema::Object(object)) => {
            let fields = object.properties.values_mut();
            fields.for_each(move_defaults_to_descriptions);
            (object.default.take(), &mut object.description)
        }
        RefOr::T(Schema::Array(array)) => (array.default.take(), &mut array.description),
        RefOr::T(Schema::OneOf(one_of)) => (one_of.default.take(), &mut one_of.description),
        _ => return,
    };
    if let Some(sentence) = describe_default(default) {
        *description = Some(match description.take() {
            Some(text) => format!("{text} {sentence}"),
            None => sentence,
        });
    }
}

/// Returns `None` for an object, whose defaults are described on its own fields.
fn describe_default(default: Option<serde_json::Value>) -> Option<String> {
    let default = default.filter(|value| !value.is_null() && !value.is_object())?;
    Some(format!("Default: `{default}`."))
}

/// Adds the `success` field, which `api::Success` puts in every JSON response.
fn add_success_field(body_schema: &mut Object) {
    let boolean = ObjectBuilder::new().schema_type(Type::Boolean);
    let previous = body_schema
        .properties
        .insert("success".to_owned(), boolean.into());
    if previous.is_none() {
        body_schema.required.push("success".to_owned());
    }
}

fn method_of(route: &Route) -> HttpMethod {
    match route.method.as_str() {
        "POST" => HttpMethod::Post,
        "PUT" => HttpMethod::Put,
        "PATCH" => HttpMethod::Patch,
        "DELETE" => HttpMethod::Delete,
        "HEAD" => HttpMethod::Head,
        _ => HttpMethod::Get,
    }
}

fn describe_operation(route: &Route, schemas: &Schemas) -> Operation {
    let role = route.role;
    let mut builder = OperationBuilder::new()
        .summary(Some(route.summary))
        .description(Some(format!(
            "Requires the {role} role or a role that includes it."
        )))
        .operation_id(Some(operation_id(route)))
        .request_body(body(route, schemas))
        .security(SecurityRequirement::new::<_, [&str; 0], &str>(SCHEME, []));
    for parameter in parameters(route) {
        builder = builder.parameter(parameter);
    }
    for status in route.response.statuses {
        let mut response = response(*status, route.response.body, route.response.media_type);
        if route.response.has_etag {
            response = response.header("ETag", text_header("The plan's revision."));
        }
        builder = builder.response(status.to_string(), response.build());
    }
    for status in COMMON_ERROR_STATUSES.iter().chain(error_statuses(route)) {
        let mut response = response(*status, PROBLEM, JSON);
        match status {
            401 => {
                response = response.header("WWW-Authenticate", text_header("Always `Bearer`."));
            }
            429 | 503 => {
                response = response.header(
                    "Retry-After",
                    text_header("The number of seconds to wait before retrying."),
                );
            }
            _ => {}
        }
        builder = builder.response(status.to_string(), response.build());
    }
    builder.build()
}

/// Returns the error statuses that are specific to a route: an unknown resource (404), a rejected
/// write (409, 422), a stale revision in `If-Match` or the body (412), and a state snapshot in
/// progress (423).
fn error_statuses(route: &Route) -> &'static [u16] {
    // Whether `other` is the POST route on the same path as `route`.
    let is_post_on_same_path = |other: &Route| other.method == "POST" && other.path == route.path;
    match route.is_write() {
        true => &[404, 409, 412, 422, 423],
        // This GET previews the POST on the same path, and is rejected in the same cases.
        false if route.path.contains('{') && ROUTES.iter().any(is_post_on_same_path) => {
            &[404, 409, 422]
        }
        // A download can request a byte range that is outside the file (416).
        false if route.response.media_type == BYTES => &[404, 416],
        // The repository's metadata may fail verification.
        false if route.path.starts_with("/releases") => &[404, 422],
        // A path parameter can name an unknown resource.
        false if route.path.contains('{') => &[404],
        false => &[],
    }
}

/// Describes a route's request body. A missing body is read as `{}`, so the body is required only
/// if it has a required field.
fn body(route: &Route, schemas: &Schemas) -> Option<RequestBody> {
    if matches!(route.method.as_str(), "GET" | "DELETE") {
        return None;
    }
    let schema = schemas.get(&(route.body.name)());
    let required = match schema {
        Some(RefOr::T(Schema::Object(object))) if !object.required.is_empty() => Required::True,
        _ => Required::False,
    };
    let content = ContentBuilder::new().schema(Some(route.body.reference()));
    let body = RequestBodyBuilder::new()
        .content(route.body_media_type, content.build())
        .required(Some(required));
    Some(body.build())
}

fn response(status: u16, body_schema: SchemaRef, content_type: &str) -> ResponseBuilder {
    let mut schema = body_schema.reference();
    if ![JSON, BYTES].contains(&content_type) {
        // A generated client that cannot split a stream into items returns the body as text.
        let text = ObjectBuilder::new().schema_type(Type::String);
        let item_or_text = OneOfBuilder::new().item(schema).item(text);
        schema = RefOr::T(Schema::OneOf(item_or_text.build()));
    }
    let content = ContentBuilder::new().schema(Some(schema));
    let status = StatusCode::from_u16(status).unwrap_or_default();
    ResponseBuilder::new()
        .description(status.canonical_reason().unwrap_or_default())
        .content(content_type, content.build())
        .header(
            "X-Request-Id",
            text_header("The request's ID, which also appears in the daemon's debug log."),
        )
}

fn text_header(description: &str) -> Header {
    HeaderBuilder::new()
        .schema(Some(ObjectBuilder::new().schema_type(Type::String)))
        .description(Some(description))
        .build()
}

/// Derives an ID from the method and path, such as `get_plans_id` for `GET /plans/{id}`.
fn operation_id(route: &Route) -> String {
    let words = route.path.split(['/', '{', '}', '-']);
    let words = words.filter(|word| !word.is_empty());
    let method = route.method.as_str().to_ascii_lowercase();
    words.fold(method, |id, word| format!("{id}_{word}"))
}

fn parameters(route: &Route) -> Vec<Parameter> {
    let mut parameters = Vec::new();
    for (placeholder, schema_ref) in PATH_PARAMETERS {
        if route.path.contains(&format!("{{{placeholder}}}")) {
            parameters.push(parameter(
                placeholder,
                ParameterIn::Path,
                schema_ref.reference(),
            ));
        }
    }
    for (name, schema_ref) in route.query {
        parameters.push(parameter(name, ParameterIn::Query, schema_ref.reference()));
    }
    let text = || ObjectBuilder::new().schema_type(Type::String);
    let mut header = |name, schema: ObjectBuilder| {
        parameters.push(parameter(name, ParameterIn::Header, schema.into()));
    };
    header("X-Request-Id", text());
    if route.response.media_type == EVENTS {
        // An event ID is a position in the journal: `LOG_INDEX.ORDINAL`.
        let event_id_pattern = "^[0-9]{1,15}\\.[0-9]{1,5}$";
        header("Last-Event-ID", text().pattern(Some(event_id_pattern)));
    }
    if route.response.media_type == BYTES {
        header("Range", text());
    }
    if route.accepts_if_match {
        header("If-Match", text().pattern(Some("^\"[0-9]{1,18}\"$")));
    }
    if route.is_write() {
        header("X-Reason", text().max_length(Some(REASON_LENGTH_MAX)));
        header("Idempotency-Key", text().pattern(Some("^[!-~]{1,255}$")));
    }
    parameters
}

/// Describes a path, query or header parameter. Only path parameters are required.
fn parameter(name: &str, location: ParameterIn, schema: RefOr<Schema>) -> Parameter {
    let required = match location {
        ParameterIn::Path => Required::True,
        _ => Required::False,
    };
    ParameterBuilder::new()
        .name(name)
        .parameter_in(location)
        .required(required)
        .schema(Some(schema))
        .build()
}
