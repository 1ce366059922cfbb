//! Checks that no client's request fails in a round without faults.

use std::ops::Range;
use std::time::Duration;

use super::{Harm, Harms};
use crate::rounds::data::history::{Exchange, History};
use crate::rounds::data::script::{Login, Release, Script};
use crate::rounds::data::transport::{NoResponse, Route, TIMEOUT};
use crate::rounds::harness::hosts::name;

/// `docs/reference/clients.md` promises that new requests wait for this long.
const PROMISED_WAIT: Duration = Duration::from_secs(30);
/// How long a restart waits for a request that the database is executing.
const REQUEST_GRACE: Duration = Duration::from_secs(5);
/// A connection that breaks later than this was not being closed when the request was sent.
const RACE_TIME: Duration = Duration::from_millis(500);
/// How far apart a client and the readiness probe may see the same event.
const PROBE_LAG: Duration = Duration::from_secs(1);
/// How long after the host has given up the plan's command may exit.
const EXIT_LAG: Duration = Duration::from_secs(3);

/// The failures that `docs/reference/clients.md` allows.
#[derive(Debug, Clone, Copy)]
pub enum Exception {
    LongRestart,
    LongRequest,
    HostGaveUp,
    ForgottenLogin,
    PoolRace,
}

pub fn check(script: &Script, history: &History, harms: &mut Harms) {
    let mut failed = failures(script, history);
    failed.retain(|(_, exception)| exception.is_none());
    if let Some((first, _)) = failed.first() {
        let (count, total, node) = (failed.len(), history.exchanges.len(), name(first.node));
        let outage = outage_of(history, first);
        harms.report(
            Harm::RequestFailed,
            format!(
                "{count} of {total}, first on {node} (out of rotation: {outage:.1?}): {first:.3?}"
            ),
        );
    }
}

/// Returns the failed requests of a round without faults, each with the exception that covers it.
pub fn failures<'a>(
    script: &Script,
    history: &'a History,
) -> Vec<(&'a Exchange, Option<Exception>)> {
    if !history.faults.is_empty() {
        return Vec::new();
    }
    let failed = history.exchanges.iter().filter(|request| {
        // A crash while the node serves is a fault, and not a planned restart.
        has_failed(script, history, request) && !history.is_crashed(request.node, request.ended)
    });
    Vec::from_iter(failed.map(|request| (request, exception(script, history, request))))
}

fn has_failed(script: &Script, history: &History, request: &Exchange) -> bool {
    match request.result {
        Ok(200..300) => false,
        // Aegis responds so if a record or a table is gone, or is back. `losses` judges that.
        Ok(400 | 404 | 409 | 500) => {
            let mut earlier = history
                .commands
                .iter()
                .filter(|run| run.started < request.ended);
            script.release == Release::Good && earlier.all(|run| run.accepted_models().is_empty())
        }
        _ => true,
    }
}

fn exception(script: &Script, history: &History, request: &Exchange) -> Option<Exception> {
    if request.result == Ok(401) {
        let is_forgotten = script.login != Login::Disabled
            && history.has_restarted(request.node, request.logged_in..request.ended);
        return is_forgotten.then_some(Exception::ForgottenLogin);
    }
    let outage = outage_of(history, request)?;
    if is_refused(request) && is_long_restart(history, request, outage) {
        return Some(Exception::LongRestart);
    }
    if is_refused(request) && has_host_given_up(script, history, request, outage) {
        return Some(Exception::HostGaveUp);
    }
    if is_long_request(history, request, outage) {
        return Some(Exception::LongRequest);
    }
    is_pool_race(history, request, outage).then_some(Exception::PoolRace)
}

/// Returns the period out of rotation in which the request ended.
fn outage_of<'a>(history: &'a History, request: &Exchange) -> Option<&'a Range<Duration>> {
    history.outages_of(request.node).find(|outage| {
        outage.start < request.ended + PROBE_LAG
            && request.ended.saturating_sub(PROBE_LAG) < outage.end
    })
}

/// Whether the request failed in one of the ways in which a host refuses clients.
fn is_refused(request: &Exchange) -> bool {
    match request.result {
        Ok(502 | 503) => true,
        // A client that reaches its timeout was neither served nor refused.
        Err(NoResponse::NotConnected) => request.ended - request.started < TIMEOUT,
        // The listener accepts a connection from a peer's address before it refuses the request.
        Err(NoResponse::Broken { .. }) => matches!(request.route, Route::FromPeer | Route::Nginx),
        _ => false,
    }
}

/// Whether the restart had exceeded the promised wait when the request failed.
fn is_long_restart(history: &History, request: &Exchange, outage: &Range<Duration>) -> bool {
    // A drained node is not restarting yet while it still serves new connections.
    let served = history.exchanges.iter().filter(|other| {
        (other.node, other.route) == (request.node, Route::Direct)
            && other.result.is_ok()
            && other.ended < request.started
    });
    let since = served
        .map(|other| other.started)
        .fold(outage.start, Duration::max);
    request.ended + PROBE_LAG >= since + PROMISED_WAIT
}

/// Whether a bad release had failed or paused its plan, and left the node out of rotation.
fn has_host_given_up(
    script: &Script,
    history: &History,
    request: &Exchange,
    outage: &Range<Duration>,
) -> bool {
    script.release != Release::Good
        && history.commands.iter().any(|run| {
            matches!(run.exit_code, 10 | 13)
                && outage.contains(&run.ended)
                && run.ended <= request.ended + EXIT_LAG
        })
}

/// Whether the old process was still executing the request when its grace period ended.
fn is_long_request(history: &History, request: &Exchange, outage: &Range<Duration>) -> bool {
    let sent = match (request.route, request.result) {
        (_, Err(NoResponse::Broken { after, .. })) => request.ended.saturating_sub(after),
        (Route::Nginx, Ok(502)) => request.started,
        _ => return false,
    };
    request.ended >= sent + REQUEST_GRACE
        && request.ended + PROBE_LAG >= outage.start + REQUEST_GRACE
        && !history.has_restarted(request.node, sent..request.ended.saturating_sub(PROBE_LAG))
}

/// Whether this is the restart's only request whose reused connection broke at once, and the old
/// process was still running.
fn is_pool_race(history: &History, request: &Exchange, outage: &Range<Duration>) -> bool {
    let races = history.exchanges.iter().filter(|other| {
        matches!(other.result, Err(NoResponse::Broken { after, is_reused: true }) if after < RACE_TIME)
            && other.node == request.node
            && outage_of(history, other) == Some(outage)
    });
    races.eq([request]) && !history.has_restarted(request.node, outage.start..request.started)
}
