//! The query parameters that each route accepts, with their OpenAPI schemas.
//!
//! Routes refer to these lists with `query(…)` in the `routes!` macro. A request with any other
//! parameter is rejected.

use aegis_updates_api::journal::JournalCursor;
use aegis_updates_api::member::{Consistency, Order};
use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::schema::Version;
use aegis_updates_api::timestamp::Moment;
use aegis_updates_cluster::journal::family::Family;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::route::SchemaRef;

/// A query parameter's name and schema.
pub(crate) type Parameter = (&'static str, SchemaRef);

const CONSISTENCY: Parameter = ("consistency", SchemaRef::of::<Consistency>());
const LIMIT: Parameter = ("limit", SchemaRef::of::<Limit>());

/// The parameters of any route that reads the replicated state.
pub(crate) const READ: &[Parameter] = &[CONSISTENCY];
pub(crate) const CLUSTER: &[Parameter] =
    &[CONSISTENCY, ("digest", SchemaRef::of::<BooleanParameter>())];
pub(crate) const PLANS: &[Parameter] = &[
    CONSISTENCY,
    LIMIT,
    ("cursor", SchemaRef::of::<PlanId>()),
    ("status", SchemaRef::of::<PlanStatus>()),
];
pub(crate) const FAMILY: Parameter = ("family", SchemaRef::of::<Family>());
pub(crate) const JOURNAL: &[Parameter] = &[
    FAMILY,
    LIMIT,
    ("cursor", SchemaRef::of::<JournalCursor>()),
    ("order", SchemaRef::of::<Order>()),
    ("plan", SchemaRef::of::<PlanId>()),
    ("node", SchemaRef::of::<NodeName>()),
    ("by", SchemaRef::of::<NodeName>()),
    ("since", SchemaRef::of::<Moment>()),
    ("until", SchemaRef::of::<Moment>()),
    ("brief", SchemaRef::of::<BooleanParameter>()),
    ("overview", SchemaRef::of::<BooleanParameter>()),
];
pub(crate) const UPLOAD: &[Parameter] = &[("version", SchemaRef::of::<Version>())];
pub(crate) const LOG: &[Parameter] = &[LIMIT];
pub(crate) const WAIT: &[Parameter] = &[("wait", SchemaRef::of::<Millis>())];

/// The schema of a boolean parameter, which defaults to false.
struct BooleanParameter;

/// The schema of the page size, which defaults to 100.
struct Limit;

impl PartialSchema for BooleanParameter {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().schema_type(Type::Boolean).into()
    }
}

impl ToSchema for BooleanParameter {}

impl PartialSchema for Limit {
    fn schema() -> RefOr<Schema> {
        let integer = ObjectBuilder::new().schema_type(Type::Integer);
        integer.minimum(Some(1)).maximum(Some(1_000)).into()
    }
}

impl ToSchema for Limit {}
