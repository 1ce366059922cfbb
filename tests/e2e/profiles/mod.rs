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

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use tokio::time::timeout;

use self::lab::Lab;
use crate::rounds::harness::isolation;

const DIRECTORY_VARIABLE: &str = "PROFILE_TEST_DIRECTORY";
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the calling test again in new namespaces. Returns a lab there, and `None` in the original
/// process once the test has passed.
async fn isolate(test: &str) -> Option<Lab> {
    if let Some(directory) = env::var_os(DIRECTORY_VARIABLE) {
        isolation::enter();
        return Some(Lab::new(Path::new(&directory)));
    }
    let path = format!(
        "{}:{}:{}",
        installed::bin("etcd", etcd::NEW).display(),
        installed::bin(valkey::SERVER, valkey::NEW).display(),
        env::var("PATH").unwrap()
    );
    let directory = isolation::directory("profile-");
    let mut command = isolation::command(&format!("profiles::{test}"), directory.path());
    command
        .env(DIRECTORY_VARIABLE, directory.path())
        .env("PATH", path);
    let exit = timeout(TEST_TIMEOUT, command.status()).await;
    let log = fs::read_to_string(directory.path().join("round.log")).unwrap();
    // The exit status is also 0 if no test has this name.
    if !log.contains("test result: ok. 1 passed") {
        let kept = isolation::keep(directory).await;
        panic!("{log}\n{exit:?}\nfiles kept in: {}", kept.display());
    }
    None
}
