//! The response of `POST /execute`, which scripts for Aegis's built-in updater also read.

use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::plans::{PlanWritten, Written};
use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::call::json;
use crate::http::route::{Form, Respond};

pub struct Executed {
    pub written: PlanWritten,
    /// Whether the request waited until the plan ended or paused.
    pub has_waited: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Executed)]
struct Fields {
    /// With `wait`, false if the plan ended or paused without completing.
    success: bool,
    message: String,
    /// Null unless `success` is false.
    error: Option<String>,
    #[schema(value_type = Object)]
    plan: Written,
}

impl Respond for Executed {
    fn form() -> Form {
        Fields::form()
    }

    fn respond(self) -> Response<Body> {
        let PlanWritten { plan } = self.written;
        let (message, has_failed) = match &plan {
            Written::Whole(plan) => {
                let detail = plan.detail.as_ref().map(|detail| format!(": {detail}"));
                let message = format!(
                    "plan {} is {:?}{}",
                    plan.id,
                    plan.status,
                    detail.unwrap_or_default()
                );
                (
                    message,
                    self.has_waited && plan.status != PlanStatus::Completed,
                )
            }
            Written::Named { id } => (
                format!("plan {id} was started; its status is unknown"),
                self.has_waited,
            ),
        };
        let fields = Fields {
            success: !has_failed,
            error: has_failed.then(|| message.clone()),
            message,
            plan,
        };
        json(StatusCode::OK, &fields)
    }
}
