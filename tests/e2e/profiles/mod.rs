//! Tests the profiles in `deploy` on real databases. Each test runs in its own namespaces.

mod adopt;
pub mod etcd;
mod etcd_rolls;
pub mod installed;
pub mod lab;
mod valkey;
mod valkey_faults;
mod valkey_rolls;
mod valkey_setups;

use std::env;
use std::time::Duration;

use self::lab::Lab;
use crate::rounds::harness::isolation;

const TEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the calling test again in new namespaces. Returns a lab there, and `None` in the original
/// process once the test has passed.
async fn isolate(test: &str) -> Option<Lab> {
    let path = format!(
        "{}:{}:{}",
        installed::bin("etcd", etcd::NEW).display(),
        installed::bin(valkey::SERVER, valkey::NEW).display(),
        env::var("PATH").unwrap()
    );
    let test = format!("profiles::{test}");
    let directory = isolation::rerun(&test, TEST_TIMEOUT, &[("PATH", &path)]).await?;
    Some(Lab::new(&directory))
}
