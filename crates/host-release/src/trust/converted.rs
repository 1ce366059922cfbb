//! Explains a verification failure that was caused by copying a repository as text, as Git's
//! `core.autocrlf` does.

use std::collections::BTreeMap;

use aegis_updates_host_os::text::decode;

/// Returns a remark to append to the error, or an empty string if no file looks converted.
pub(super) fn remark(files: &BTreeMap<String, String>) -> String {
    let remark = files.iter().find_map(|(name, text)| {
        // The other files are verified by their parsed content, so their line endings are harmless.
        let is_hashed = name.ends_with("snapshot.json") || name.ends_with("targets.json");
        let cause = if decode(text.as_bytes()).is_ok_and(|decoded| decoded != *text) {
            "a byte order mark"
        } else if is_hashed && text.contains("\r\n") {
            "CRLF line endings"
        } else {
            return None;
        };
        Some(format!(
            "; {name} has {cause}, but signed metadata must be copied byte for byte"
        ))
    });
    remark.unwrap_or_default()
}
