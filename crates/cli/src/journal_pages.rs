//! Reads the audit journal one page at a time.

use aegis_updates_api::client::{Error, JournalQuery};
use aegis_updates_api::journal::{Journal, JournalCursor};

use crate::session::Session;

/// Name-value pairs, used both as query parameters and as flags in the suggested command for the
/// next page.
pub(crate) type Params = Vec<(&'static str, String)>;

/// Fetches one page of records, continuing from the cursor if one is given.
pub(crate) async fn page(
    session: &Session,
    params: Params,
    after: Option<JournalCursor>,
) -> Result<Journal, Error> {
    let query = JournalQuery {
        params,
        cursor: after,
    };
    session.client.journal(&query).await
}

/// Returns the position of the journal's current end.
pub(crate) async fn newest(session: &Session) -> Result<Option<JournalCursor>, Error> {
    let newest = [("order", "newest"), ("limit", "1")];
    let newest = newest.map(|(name, value)| (name, value.to_owned()));
    Ok(page(session, newest.into(), None).await?.seen)
}
