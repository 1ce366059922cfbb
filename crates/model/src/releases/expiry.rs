//! Finds when the release repository's metadata expires. Afterwards the cluster accepts neither
//! releases nor revocations.

use jiff::Timestamp;
use serde::Deserialize;

use super::repository::Repository;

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
        if let ("targets", Some(packed)) = (role, &repository.metadata.packed_targets) {
            return Some((role, packed.expires_wall_ms?));
        }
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
