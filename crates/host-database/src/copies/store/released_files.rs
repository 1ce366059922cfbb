//! Loads the manifests of the copies that a released build made.

use aegis_updates_host_os::testing::assert_kept;

use super::{MANIFEST, Manifest};

#[test]
fn manifests_keep_every_field() {
    assert_kept::<Manifest>(MANIFEST);
}
