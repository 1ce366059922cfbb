//! Routes for holds. A hold blocks rolling updates for a limited time, for example during an
//! incident or a holiday.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::cluster::{ActiveHold, HoldRequest, Holds, ReleaseHoldRequest};
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_cluster::journal::record::actor_name;
use aegis_updates_cluster::state_machine::commands::{HoldRolls, ReleaseHold};
use aegis_updates_cluster::state_machine::hold_gates;
use aegis_updates_model::base::duration::Millis;

use crate::http::call::{Call, check_duration_range, duration, truncate_input};
use crate::http::error::Problem;
use crate::http::route::routes;

/// The longest hold. Holds expire so that a forgotten one cannot block rolls forever. An operator
/// who needs longer renews it.
const HOLD_MAX: Millis = Millis::seconds(30 * 24 * 3_600);

routes! {
    GET "/holds" Viewer "List active holds with their owner, reason and expiry" list;
    POST "/holds" Operator "Place a hold that blocks rolls for a limited time" hold;
    POST "/holds/release" Operator "Release the caller's hold, or all holds" release;
    DELETE "/holds/{hold}" Operator "Release one operator's hold" release_one;
}

async fn list(call: Call) -> Result<Holds, Problem> {
    let state_read = call.read().await?;
    let holds = hold_gates::active_holds(&state_read.state).map(|(by, hold)| ActiveHold {
        id: actor_name(by).to_owned(),
        by: by.clone(),
        reason: hold.reason.clone(),
        until: rfc3339(hold.until_wall_ms),
    });
    Ok(Holds {
        holds: holds.collect(),
        stale_ms: state_read.stale_ms,
    })
}

async fn hold(call: Call, body: HoldRequest) -> Result<WriteOutcome, Problem> {
    let ttl = check_duration_range(duration(&body.ttl)?, HOLD_MAX)?;
    Ok(call.submit(HoldRolls { ttl_ms: ttl.0 }).await?.into())
}

/// Releases the caller's own hold, or every hold if `all` is set.
async fn release(call: Call, body: ReleaseHoldRequest) -> Result<WriteOutcome, Problem> {
    let (all, holder) = (body.all, None);
    Ok(call.submit(ReleaseHold { all, holder }).await?.into())
}

/// Releases one operator's hold. Succeeds without a change if that hold does not exist, even if
/// other holds do.
async fn release_one(call: Call) -> Result<WriteOutcome, Problem> {
    let holder = Some(truncate_input(call.param("hold")));
    match call.submit(ReleaseHold { all: false, holder }).await {
        Err(problem) if problem.body.code == "held_by_others" => {
            Ok(WriteOutcome { changed: false })
        }
        released => Ok(released?.into()),
    }
}
