//! Tests that `explain` names a disk that cannot be written.

use std::sync::Arc;

use aegis_updates_model::fleet::disk::{Cause, DiskFault};

use super::fixture::Fixture;
use crate::advice::attention::explain;
use crate::advice::wait_reasons::WaitKind;

#[test]
fn disk_fault_is_explained_before_and_after_the_daemon_exits() {
    assert_eq!(Cause::classify(false, 1 << 30, 9), None);
    for (cause, text) in [
        (Cause::classify(false, 4096, 9), "is full (4 KiB free)"),
        (Cause::classify(false, 1 << 30, 0), "has no free inodes"),
        (Cause::classify(true, 1 << 30, 9), "is read-only"),
    ] {
        let mut fixture = Fixture::with_nodes(3);
        for prefix in ["n2:", "n2 last reported that"] {
            fixture.host(2).disk_fault = Some(Arc::new(DiskFault {
                directory: "/data".to_owned(),
                cause: cause.unwrap(),
            }));
            let waits = explain(&fixture.state, &fixture.view);
            assert_eq!(
                waits[0].detail,
                format!("{prefix} the disk of /data {text}")
            );
            assert_eq!(waits[0].kind, WaitKind::NeedsPerson);
            fixture.set_unreachable(2, 5_000);
        }
    }
}
