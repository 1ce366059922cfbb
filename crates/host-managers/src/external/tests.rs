//! Tests `ExternalManager` with a fake service and with real processes.

use std::os::unix::process::ExitStatusExt as _;

use aegis_updates_host_os::testing::passed_in_own_process;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::stop_record::StopKind;
use super::*;
use crate::commands::COMMAND_TIMEOUT;
use crate::service::command::CommandBackend;
use crate::start_attempt::AUTO_RESTART_TIMEOUT;
use crate::stop::StopSignal;

fn signalling_manager(method: StopMethod, directory: &Path) -> ExternalManager {
    let backend = CommandBackend {
        start: Vec::new(),
        status: vec!["true".to_owned()],
        port: 1,
    };
    ExternalManager::new(backend, directory.join("database"), directory).with_stop_method(method)
}

/// Stops a process whose PID is in `NODE`, and returns the signal that ended it.
async fn stop_with(signal: StopSignal, command: &[&str]) -> Result<Option<i32>, Error> {
    let directory = tempfile::tempdir().unwrap();
    let mut child = Command::new("sleep")
        .arg("60")
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let pid = child.id().unwrap();
    let method = StopMethod {
        signal,
        command: command.iter().map(ToString::to_string).collect(),
        node: pid.to_string(),
    };
    let manager = signalling_manager(method, directory.path());
    manager.cache().identity = ProcessIdentity::from_pid(pid);
    manager.stop(Duration::from_secs(50), false).await?;
    Ok(child.wait().await.unwrap().signal())
}

#[tokio::test]
async fn stop_uses_the_configured_signal_or_hook() {
    // A background job inherits an ignored SIGINT. With a handler here, children get the default.
    let _handler =
        tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap();
    let signal = StopSignal::Interrupt;
    assert_eq!(stop_with(signal, &[]).await.unwrap(), Some(2));
    let hook = ["sh", "-c", "kill -KILL $NODE"];
    assert_eq!(stop_with(signal, &hook).await.unwrap(), Some(9));
    let error = stop_with(signal, &["false"]).await.unwrap_err();
    assert!(error.to_string().contains("hook stop failed"), "{error}");
}

/// A service without a process, whose manager rejects every stop.
struct FakeService {
    /// The results of the next queries. The last one repeats.
    states: Mutex<Vec<ServiceState>>,
    query_time: Duration,
    /// Reported as systemd does, whose `pid` is only ever the database.
    wrapper: Option<u32>,
}

impl FakeService {
    fn stopped() -> Self {
        Self {
            states: vec![ServiceState::Stopped].into(),
            query_time: Duration::ZERO,
            wrapper: None,
        }
    }
}

impl ServiceBackend for FakeService {
    fn name(&self) -> String {
        "old".to_owned()
    }

    fn start_command(&self) -> Option<String> {
        Some("start old".to_owned())
    }

    fn query_status<'a>(&'a self, _: &'a Install) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
        let mut states = self.states.lock().unwrap();
        let state = if states.len() > 1 {
            states.remove(0)
        } else {
            states[0]
        };
        let status = ServiceStatus {
            command_pid: self.wrapper,
            ..ServiceStatus::new(state)
        };
        Box::pin(async move {
            sleep(self.query_time).await;
            Ok(status)
        })
    }

    fn start(&self, _: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
        assert!(self.wrapper.is_some(), "a second database was started");
        Box::pin(async { Err(Error::manager(self.name(), "start requested".to_owned())) })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.start(ServiceState::Stopped)
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        let (manager, why) = (self.name(), "rejected".to_owned());
        Box::pin(async { Err(Error::Manager { manager, why }) })
    }

    fn status_cache_ttl(&self) -> Duration {
        Duration::ZERO
    }
}

#[tokio::test]
async fn service_is_not_started_beside_a_database_that_moved() {
    // A child of another test would briefly hold the listener too.
    if passed_in_own_process() {
        return;
    }
    // This process acts as the database.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let manager = ExternalManager::new(
        FakeService::stopped(),
        std::env::current_exe().unwrap(),
        directory.path(),
    )
    .with_port(listener.local_addr().unwrap().port());
    let error = manager.wait_for_start().await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("runs as process {}", std::process::id())),
        "{error}"
    );
    assert!(!manager.manager_status().await.stopped_by_operator);
    assert_eq!(manager.start_advice(), None);
}

#[tokio::test(start_paused = true)]
async fn slow_query_does_not_cause_a_second_restart() {
    use ServiceState::{AwaitingRestart, Up};
    let directory = tempfile::tempdir().unwrap();
    let service = FakeService {
        states: vec![AwaitingRestart, AwaitingRestart, Up].into(),
        query_time: AUTO_RESTART_TIMEOUT,
        wrapper: None,
    };
    let manager = ExternalManager::new(service, directory.path().join("db"), directory.path());
    // The service panics on a start request.
    timeout(COMMAND_TIMEOUT, manager.wait_for_start())
        .await
        .unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn slow_manager_is_blamed_for_a_start_timeout() {
    let directory = tempfile::tempdir().unwrap();
    let service = FakeService {
        states: vec![ServiceState::Up].into(),
        query_time: Duration::from_secs(13),
        wrapper: None,
    };
    let manager = ExternalManager::new(service, directory.path().join("db"), directory.path());
    let start = timeout(Duration::from_secs(10), manager.wait_for_start());
    start.await.unwrap_err();
    assert!(manager.is_preparing_start());
    let cause = manager.describe_failure().await.causes.concat();
    assert!(cause.contains("process manager is slow"), "{cause}");
    manager.query_time.measure(async {}).await;
    assert!(!manager.is_preparing_start());
}

#[tokio::test]
async fn wrapper_that_restarts_a_failing_database_fails_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let binary = directory.path().canonicalize().unwrap().join("db");
    let wrapper = Command::new("sh")
        .args([
            "-c",
            r#"cp /bin/sleep "$0"; while :; do "$0" 0.005; sleep 0.1; done"#,
        ])
        .arg(&binary)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let service = FakeService {
        states: vec![ServiceState::Up].into(),
        query_time: Duration::ZERO,
        wrapper: wrapper.id(),
    };
    let manager = ExternalManager::new(service, binary, directory.path());
    let failure = timeout(Duration::from_secs(60), manager.wait_for_start()).await;
    let failure = failure.unwrap().unwrap_err().to_string();
    assert!(failure.contains("it exits at once"), "{failure}");
}

#[tokio::test]
async fn start_replaces_a_paused_wrapper() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let wrapper = Command::new("sh")
        .args(["-c", "kill -s STOP $$"])
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let service = FakeService {
        states: vec![ServiceState::Up].into(),
        query_time: Duration::ZERO,
        wrapper: wrapper.id(),
    };
    let install = Install::new(path.join("db"), None).with_shared(Some(path.join("shared")));
    let manager = ExternalManager::new(service, install, path);
    let result = timeout(Duration::from_secs(60), manager.wait_for_start()).await;
    let error = result.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "old: start requested");
}

#[tokio::test]
async fn only_an_overdue_stop_is_requested_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
    let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
    for (limit, is_repeated) in [(Duration::MAX, false), (Duration::ZERO, true)] {
        manager
            .stop_record
            .write(process, limit, None)
            .await
            .unwrap();
        assert!(manager.is_stopping().await);
        manager.forget_overdue_stop(true).await.unwrap();
        // The service rejects a request that reaches it.
        let result = manager.request_stop(process, limit, true).await;
        assert_eq!(result.is_err(), is_repeated);
    }
}

#[tokio::test]
async fn stop_that_a_killed_daemon_may_not_have_sent_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
    let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
    let record = |kind| {
        manager
            .stop_record
            .write(process, Duration::MAX, Some(kind))
    };
    let request = |stays_down| manager.request_stop(process, Duration::MAX, stays_down);
    record(StopKind::StayDown).await.unwrap();
    // The service rejects a request that reaches it. The first one may still have been sent.
    request(true).await.unwrap_err();
    assert!(manager.is_stopping().await);

    // The manager is not asked to stop a database that may have had a signal.
    record(StopKind::Restart).await.unwrap();
    manager.forget_overdue_stop(true).await.unwrap();
    request(true).await.unwrap();

    // A signal waits until the executor has found the database healthy.
    request(false).await.unwrap();
    assert!(manager.is_stopping().await);
    manager.forget_overdue_stop(false).await.unwrap();
    assert!(!manager.is_stopping().await);
}

#[tokio::test]
async fn unreadable_record_prevents_a_second_request() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
    let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
    manager.cache().identity = Some(process);
    let write_empty = || std::fs::File::create(path.join("told-to-end.json")).unwrap();
    // The service rejects a request that reaches it.
    let request = || manager.request_stop(process, Duration::MAX, true);
    write_empty();
    request().await.unwrap();
    assert!(manager.is_stopping().await);

    // The executor has found the database healthy.
    manager.forget_overdue_stop(true).await.unwrap();
    request().await.unwrap_err();

    write_empty().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert!(!manager.is_stopping().await);
    request().await.unwrap_err();
}

#[tokio::test]
async fn only_sigterm_is_repeated_before_the_timeout() {
    // The stop of a process that has exited is never confirmed, like that of a killed daemon.
    let mut child = Command::new("sleep").arg("60").spawn().unwrap();
    let process = ProcessIdentity::from_pid(child.id().unwrap()).unwrap();
    child.kill().await.unwrap();
    for (signal, is_repeated) in [
        (StopSignal::Terminate, true),
        (StopSignal::Interrupt, false),
        (StopSignal::Quit, false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let method = StopMethod {
            signal,
            ..StopMethod::default()
        };
        let manager = signalling_manager(method, directory.path());
        manager
            .request_stop(process, Duration::MAX, false)
            .await
            .unwrap();
        assert_eq!(manager.stop_record.process().await, Some(process));
        manager.forget_overdue_stop(false).await.unwrap();
        assert_eq!(
            manager.stop_record.process().await.is_none(),
            is_repeated,
            "{signal:?}"
        );
    }
}

#[tokio::test]
async fn rejected_stop_is_requested_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
    let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
    for _ in 0..2 {
        let error = manager
            .request_stop(process, Duration::MAX, true)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "old: rejected");
    }
}

#[tokio::test]
async fn start_advice_is_not_part_of_the_recorded_failure() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
    manager.refresh_status().await.unwrap();
    assert_eq!(manager.describe_failure().await, Default::default());
    assert!(manager.start_advice().unwrap().contains("`start old`"));
}
