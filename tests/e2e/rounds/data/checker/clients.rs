//! Checks that no client's request fails in a round without faults.

use std::ops::Range;
use std::time::Duration;

use super::{Harm, Harms};
use crate::rounds::data::history::{Exchange, History};
use crate::rounds::data::script::{Login, Release, Script};
use crate::rounds::data::transport::{NoResponse, Route};
use crate::rounds::harness::hosts::name;

/// Clients must wait through a restart that is shorter than this.
const SHORT_RESTART: Duration = Duration::from_secs(7);
/// How long a restart waits for a request that the database is executing.
const REQUEST_GRACE: Duration = Duration::from_secs(5);
/// A connection that breaks later than this was not being closed when the request was sent.
const RACE_TIME: Duration = Duration::from_millis(500);
/// How far apart a client and the readiness probe may see the same event.
const PROBE_LAG: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub enum Exception {
    LongRestart,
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
    if is_long_restart(history, request, outage) {
        return Some(Exception::LongRestart);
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

/// Whether the restart was already long when the request failed, or became long by waiting for it.
fn is_long_restart(history: &History, request: &Exchange, outage: &Range<Duration>) -> bool {
    match (request.route, request.result) {
        (Route::Direct | Route::Pooled, Err(NoResponse::Broken { after, .. })) => {
            after >= REQUEST_GRACE && outage.end - outage.start >= SHORT_RESTART
        }
        (_, Ok(502 | 503) | Err(NoResponse::NotConnected | NoResponse::Broken { .. })) => {
            // A drained node is not restarting yet while it still serves new connections.
            let served = history.exchanges.iter().filter(|other| {
                (other.node, other.route) == (request.node, Route::Direct)
                    && other.result.is_ok()
                    && other.ended < request.started
            });
            let since = served
                .map(|other| other.started)
                .fold(outage.start, Duration::max);
            request.ended >= since + SHORT_RESTART
        }
        _ => false,
    }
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
