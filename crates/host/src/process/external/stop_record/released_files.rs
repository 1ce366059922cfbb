//! Loads the stop records of a released build.

use super::Request;
use crate::released_files::assert_kept;

#[test]
fn stop_records_keep_every_field() {
    assert_kept::<Request>("/told-to-end.json");
}
