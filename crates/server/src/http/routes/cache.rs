//! Routes for the key-value cache. Each member stores its own values, and invalidations are
//! replicated to all members.
//!
//! The client tags each value with an epoch number. An invalidation raises a key's floor, the
//! lowest epoch that is still valid, and values below it are no longer served.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::cache::{CachedValue, Invalidate, PutCacheValue};
use aegis_updates_cluster::state_machine::commands::InvalidateCache;
use aegis_updates_model::base::limits::CACHE_KEY_LENGTH_MAX;

use crate::http::call::{Call, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::routes;

routes! {
    GET "/cache/{key}" Viewer "Read a value from this member's cache, unless it was invalidated" get;
    PUT "/cache/{key}" Operator "Store a value in this member's cache" put;
    POST "/cache/invalidations" Operator "Invalidate values older than a cache epoch on every member" invalidate;
}

/// Reads a value. The key's floor comes from a linearizable read by default, because a partitioned
/// member would miss invalidations and serve a stale value.
async fn get(call: Call) -> Result<CachedValue, Problem> {
    let key = key(call.param("key"))?;
    let floor = call.read().await?.state.cache_floor(&key);
    let cache = &call.api.cache;
    let (value, epoch) = cache.get(&key, floor).unzip();
    Ok(CachedValue {
        key,
        value: value.map(Into::into),
        epoch,
        floor,
        hit_ratio: cache.hit_ratio(),
    })
}

/// Stores a value, unless its epoch has already been invalidated.
async fn put(call: Call, body: PutCacheValue) -> Result<WriteOutcome, Problem> {
    let key = key(call.param("key"))?;
    let floor = call.read().await?.state.cache_floor(&key);
    let is_current = body.epoch >= floor;
    let value = body.value.as_bytes().to_vec();
    let changed = is_current && call.api.cache.set(key, value, body.epoch);
    Ok(WriteOutcome { changed })
}

/// Raises the floors. A floor never falls, so a retry is harmless and the idempotency key is not
/// stored. Frequent invalidations would otherwise use up the keys that the caller needs for a roll.
async fn invalidate(call: Call, body: Invalidate) -> Result<WriteOutcome, Problem> {
    let keys = body.keys.iter().map(|text| key(text));
    let command = InvalidateCache {
        keys: keys.collect::<Result<_, _>>()?,
        epoch: body.epoch,
    };
    Ok(call.submit_unkeyed(command).await?.into())
}

fn key(text: &str) -> Result<String, Problem> {
    let is_printable = |byte: u8| matches!(byte, b' '..=b'~');
    let starts_alphanumeric = text
        .bytes()
        .next()
        .is_some_and(|byte| byte.is_ascii_alphanumeric());
    if starts_alphanumeric && text.len() <= CACHE_KEY_LENGTH_MAX && text.bytes().all(is_printable) {
        Ok(text.to_owned())
    } else {
        Err(Kind::MalformedParameter
            .problem(format!(
                "`{}` is not a valid cache key",
                truncate_input(text)
            ))
            .help("use up to 255 printable ASCII characters, starting with a letter or digit"))
    }
}
