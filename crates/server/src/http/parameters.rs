//! The query parameters that each route accepts, with their OpenAPI schemas.

use aegis_updates_api::journal::Place;
use aegis_updates_api::member::{Consistency, Order};
use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::texts::Version;
use aegis_updates_api::when::Moment;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::{NodeName, PlanId};
use aegis_updates_core::journal::family::Family;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::route::Named;

/// A query parameter's name and schema.
pub type Parameter = (&'static str, Named);

const CONSISTENCY: Parameter = ("consistency", Named::of::<Consistency>());
const LIMIT: Parameter = ("limit", Named::of::<Limit>());

/// The parameters of any route that reads the replicated state.
pub const READ: &[Parameter] = &[CONSISTENCY];
pub const CLUSTER: &[Parameter] = &[CONSISTENCY, ("digest", Named::of::<Truth>())];
pub const PLANS: &[Parameter] = &[
    CONSISTENCY,
    LIMIT,
    ("cursor", Named::of::<PlanId>()),
    ("status", Named::of::<PlanStatus>()),
];
pub const FAMILY: Parameter = ("family", Named::of::<Family>());
pub const JOURNAL: &[Parameter] = &[
    FAMILY,
    LIMIT,
    ("cursor", Named::of::<Place>()),
    ("order", Named::of::<Order>()),
    ("plan", Named::of::<PlanId>()),
    ("node", Named::of::<NodeName>()),
    ("by", Named::of::<NodeName>()),
    ("since", Named::of::<Moment>()),
    ("until", Named::of::<Moment>()),
    ("brief", Named::of::<Truth>()),
    ("overview", Named::of::<Truth>()),
];
pub const UPLOAD: &[Parameter] = &[("version", Named::of::<Version>())];
pub const LOG: &[Parameter] = &[LIMIT];
pub const WAIT: &[Parameter] = &[("wait", Named::of::<Millis>())];

/// The schema of a boolean parameter, which defaults to false.
struct Truth;

/// The schema of the page size, which defaults to 100.
struct Limit;

impl PartialSchema for Truth {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().schema_type(Type::Boolean).into()
    }
}

impl ToSchema for Truth {}

impl PartialSchema for Limit {
    fn schema() -> RefOr<Schema> {
        let integer = ObjectBuilder::new().schema_type(Type::Integer);
        integer.minimum(Some(1)).maximum(Some(1_000)).into()
    }
}

impl ToSchema for Limit {}
