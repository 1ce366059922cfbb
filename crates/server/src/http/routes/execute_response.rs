//! The response of `POST /execute`.
//!
//! Scripts written for the Aegis database's built-in updater read its `success`, `message` and
//! `error` fields. So a request that waited reports `success: false` unless the plan completed
//! without a loss, even though the HTTP status is 200.

use aegis_updates_api::outcome::PlanOutcome;
use aegis_updates_api::plans::{PlanIdOnly, PlanRef, PlanWriteResponse};
use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::call::json;
use crate::http::route::{Respond, ResponseSpec};

pub(crate) struct ExecuteResponse {
    pub write_response: PlanWriteResponse,
    /// Whether the request waited until the plan ended or paused.
    pub has_waited: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Executed)]
struct ExecuteResponseBody {
    /// With `wait`, false if the plan ended or paused, and its `outcome` is not `completed`.
    success: bool,
    message: String,
    /// Null unless `success` is false.
    error: Option<String>,
    plan: PlanRef,
}

impl Respond for ExecuteResponse {
    fn response_spec() -> ResponseSpec {
        ExecuteResponseBody::response_spec()
    }

    fn respond(self) -> Response<Body> {
        let PlanWriteResponse { plan } = self.write_response;
        let (message, has_failed) = match &plan {
            PlanRef::Whole(plan) => {
                let details = plan
                    .detail
                    .clone()
                    .into_iter()
                    .chain(plan.describe_losses());
                let detail = String::from_iter(details.map(|it| format!(": {it}")));
                let message = format!("plan {} is {:?}{detail}", plan.id, plan.status);
                let has_succeeded = plan.outcome == PlanOutcome::Completed;
                (message, self.has_waited && !has_succeeded)
            }
            // The plan was started, but could not be read back.
            PlanRef::Named(PlanIdOnly { id }) => (
                format!("plan {id} was started; its status is unknown"),
                self.has_waited,
            ),
        };
        let body = ExecuteResponseBody {
            success: !has_failed,
            error: has_failed.then(|| message.clone()),
            message,
            plan,
        };
        json(StatusCode::OK, &body)
    }
}
