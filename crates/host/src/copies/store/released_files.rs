//! Loads the manifests of the copies that a released build made.

use super::{MANIFEST, Manifest};
use crate::released_files::assert_kept;

#[test]
fn manifests_keep_every_field() {
    assert_kept::<Manifest>(MANIFEST);
}
