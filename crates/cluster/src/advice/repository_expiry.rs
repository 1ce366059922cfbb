//! Warns before the release repository's metadata expires.

use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::releases::expiry::expiries;
use aegis_updates_model::releases::repository::Repository;

use super::wait::{Wait, WaitKind};

const WARNING_PERIOD: Millis = Millis::seconds(30 * 86_400);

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
