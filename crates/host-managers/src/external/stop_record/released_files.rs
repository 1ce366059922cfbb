//! Loads the stop records of a released build.

use aegis_updates_host_os::testing::assert_kept;

use super::Request;

#[test]
fn stop_records_keep_every_field() {
    assert_kept::<Request>("/told-to-end.json");
}
