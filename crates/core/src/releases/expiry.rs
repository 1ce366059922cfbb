//! Finds when the release repository's metadata expires, and warns before it does. Afterwards the
//! cluster accepts neither releases nor revocations.

use jiff::Timestamp;
use serde::Deserialize;

use super::repository::Repository;
use crate::base::duration::{Millis, format_duration};
use crate::decision::wait_reasons::{Wait, WaitKind};

const WARNING_PERIOD: Millis = Millis::seconds(30 * 86_400);
const ROLES: [&str; 4] = ["root", "targets", "snapshot", "timestamp"];

#[derive(Deserialize)]
struct File {
    signed: Signed,
}

#[derive(Deserialize)]
struct Signed {
    version: u64,
    expires: String,
}

/// Returns each role's expiry in Unix milliseconds. The files were verified before they were stored.
pub fn expiries(repository: &Repository) -> impl Iterator<Item = (&'static str, u64)> {
    ROLES.into_iter().filter_map(|role| {
        let name = format!("{role}.json");
        let files = repository.metadata.files.iter();
        let files = files
            .filter(|(file, _)| file.ends_with(&name))
            .map(|(_, text)| text);
        // The pinned root is stored apart from the newer ones.
        let files = files.chain((role == "root").then_some(&repository.root));
        let files = files.filter_map(|text| serde_json::from_str::<File>(text).ok());
        let newest = files.max_by_key(|file| file.signed.version)?;
        let expires: Timestamp = newest.signed.expires.parse().ok()?;
        Some((role, expires.as_millisecond().try_into().ok()?))
    })
}

/// Reports metadata that has expired or will within `WARNING_PERIOD`.
pub fn wait(repository: &Repository, wall_ms: u64) -> Option<Wait> {
    let due =
        expiries(repository).filter(|(_, at_ms)| *at_ms < wall_ms.saturating_add(WARNING_PERIOD.0));
    let due: Vec<(&str, u64)> = due.collect();
    let (role, at_ms) = due.iter().min_by_key(|(_, at_ms)| *at_ms)?;
    let (kind, when) = match at_ms.saturating_sub(wall_ms) {
        0 => (
            WaitKind::NeedsPerson,
            "has expired, so no release or revocation is accepted".to_owned(),
        ),
        left_ms => (
            WaitKind::Offer,
            format!("expires in {}", format_duration(left_ms)),
        ),
    };
    let command = if due.iter().any(|(role, _)| *role == "root") {
        "aegis-updates release rotate DIRECTORY --root-key FILE --key FILE"
    } else {
        "aegis-updates release renew DIRECTORY --key FILE"
    };
    let detail = format!("the release repository's {role} metadata {when}");
    Some(
        Wait::new(kind, "repository_expiring", None, detail)
            .help("for the publisher, before publishing again", command),
    )
}
