//! Loads the data checks' files of a released build. Only this module sees all three types.

use aegis_updates_host_os::testing::assert_kept;

use super::record::Record;
use crate::protection::secrets::Carried;
use crate::protection::state::State;

#[test]
fn files_of_the_data_checks_keep_every_field() {
    assert_kept::<State>("/state.json");
    assert_kept::<Carried>("/carried.json");
    assert_kept::<Record>("/standby.json");
}
