//! Rolls on hold: for an incident, a holiday.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::call::{Call, duration, within};
use super::error::Problem;
use super::route::routes;
use crate::api::Done;
use crate::api::cluster::{Hold, LetGo};
use crate::api::when::rfc3339;
use crate::base::duration::Millis;
use crate::machine::commands::{HoldRolls, ReleaseHold};
use crate::machine::held;

/// What is still to hold after that is forgotten by then, and somebody says it again.
const LONGEST: Millis = Millis::seconds(30 * 24 * 3_600);

routes! {
    GET "/holds" Viewer "Who has nothing rolled, why, and until when" list;
    POST "/holds" Operator "Have nothing rolled for a while" hold;
    POST "/holds/release" Operator "Let releases be rolled again" release;
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct Holds {
    holds: Vec<Held>,
    stale_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct Held {
    by: String,
    reason: String,
    until: Option<String>,
}

async fn list(call: Call) -> Result<Holds, Problem> {
    let reading = call.read().await?;
    let holds = held::holds(&reading.state).map(|(by, hold)| Held {
        by: by.clone(),
        reason: hold.reason.clone(),
        until: rfc3339(hold.until_wall_ms),
    });
    Ok(Holds {
        holds: holds.collect(),
        stale_ms: reading.stale_ms,
    })
}

async fn hold(call: Call, body: Hold) -> Result<Done, Problem> {
    let ttl = within(duration(&body.ttl)?, LONGEST)?;
    Ok(call.submit(HoldRolls { ttl_ms: ttl.0 }).await?.into())
}

async fn release(call: Call, body: LetGo) -> Result<Done, Problem> {
    Ok(call.submit(ReleaseHold { all: body.all }).await?.into())
}
