//! Tests databases under external process managers: the real PM2, and a real systemd as PID 1 of a
//! namespace. The database stays under its manager, a swap restarts it once, and the manager
//! restarts it after a crash.
//!
//! Also validates the files in `deploy/`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use aegis_updates_host_managers::pm2::Pm2;
use aegis_updates_host_managers::systemd::Systemd;
use aegis_updates_host_managers::{
    DetectedManager, ExternalManager, ProcessManager, check_movable, detect_manager,
};
use aegis_updates_host_os::{Install, ProcessIdentity, proc};
use aegis_updates_host_release::{apply_binary, copy_running_binary, prepare};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::programs::run_checked;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};

use crate::test_host::{CONFIGURED, TestHost, kill};

/// Environment variable with the path of the `pm2` executable.
const PM2_ENV: &str = "TESTED_PM2";
/// Environment variable that passes the test directory to the copy of this binary inside the
/// systemd namespace.
const SYSTEMD_DIR_ENV: &str = "HOST_TEST_SYSTEMD";

/// Swaps the binary as a roll does, then kills the database and waits for its manager to restart
/// it.
async fn assert_swap_and_crash_recovery(host: &TestHost, manager: &ExternalManager) {
    let running = async || manager.find_process().await.unwrap();
    let first = wait_for(
        NODE_TIMEOUT,
        "the manager reports the database process",
        running,
    )
    .await;
    host.node.wait_healthy().await;
    // The manager reports no configuration drift, no problem and no manual stop.
    let status_report = manager.manager_status().await;
    let problems = (
        &status_report.drift,
        &status_report.problem,
        status_report.stopped_by_operator,
    );
    assert_eq!(problems, (&None, &None, false));

    // Install a new binary and restart the database.
    let release = host.build_release(&Recipe::healthy("1.1.0"), "release");
    let digest: Digest = release.sha256.parse().unwrap();
    let prepared_binary = prepare(&release.path, &host.settings.install_path, &digest);
    apply_binary(&prepared_binary.await.unwrap()).await.unwrap();
    // `stays_down` is false, so the manager may start the new binary immediately.
    manager.stop(NODE_TIMEOUT, false).await.unwrap();
    // A restarted daemon repeats the stop. It must not send a second signal, which would hit the
    // new process.
    manager.stop(NODE_TIMEOUT, false).await.unwrap();
    let second = manager.start(digest, CONFIGURED).await.unwrap();
    assert_ne!(first, second);
    host.node.wait_healthy().await;
    let health = host.node.health().await.unwrap().json();
    assert_eq!(health["version"], "1.1.0");
    let repeated = manager.start(digest, CONFIGURED).await.unwrap();
    assert_eq!(
        repeated, second,
        "a repeated start must return the same process"
    );

    kill(second.pid);
    wait_until(
        NODE_TIMEOUT,
        "the manager restarts the database",
        async || running().await.is_some_and(|process| process != second),
    )
    .await;
}

#[tokio::test]
#[ignore = "needs PM2: cargo xtask test --real"]
async fn pm2_database_is_swapped_and_restarted() {
    let program = std::env::var_os(PM2_ENV)
        .expect("this test needs PM2, which `cargo xtask test --real` installs");
    let host = TestHost::new(&Recipe::healthy("1.0.0"));
    let home = host.root.path().join("pm2");
    let pm2 = || {
        let directory = Path::new(&program).parent().unwrap().display().to_string();
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new(&program);
        command
            .env("PM2_HOME", &home)
            .env("PATH", format!("{directory}:{path}"));
        command
    };
    // Start the database under PM2, and check that the manager is detected.
    let mut start = pm2();
    start
        .arg("start")
        .arg(&host.settings.install_path)
        .args(["--name", "db", "--interpreter", "none", "--"])
        .args(&host.settings.arguments)
        .envs(&host.settings.environment);
    run_checked(&mut start);
    let (path, port) = (&host.settings.install_path, host.node.port.number);
    let pid = proc::find_database(&path.into(), port).unwrap();
    let expected_manager = DetectedManager::Pm2 {
        name: "db".to_owned(),
        home: home.clone(),
    };
    assert_eq!(detect_manager(pid), expected_manager);
    let pm2_manager = Pm2::new("db".to_owned(), home.clone());
    let manager = ExternalManager::new(pm2_manager, path.clone(), host.root.path());
    assert_swap_and_crash_recovery(&host, &manager).await;

    // Treat that binary as shared. One restart moves the database to a copy and keeps its launch.
    host.node.wait_healthy().await;
    let before = manager.find_process().await.unwrap().unwrap();
    let launch = |pid| {
        let mut variables = proc::environment(pid).unwrap();
        variables.retain(|name, _| name.chars().all(|it| !it.is_lowercase()));
        (proc::command_line(pid).unwrap().split_off(1), variables)
    };
    let (expected, own) = (launch(before.pid), host.root.path().join("own/db"));
    check_movable(before.pid).unwrap();
    copy_running_binary(before.pid, &own).await.unwrap();
    let install = Install::from(&own).with_shared(Some(path.clone()));
    let manager = ExternalManager::new(
        Pm2::new("db".to_owned(), home.clone()),
        install,
        host.root.path(),
    );
    manager.stop(NODE_TIMEOUT, false).await.unwrap();
    // A plan's start lifts the start lock.
    run_checked(Command::new("chmod").arg("+x").arg(&own));
    let moved = manager.start(Digest::of(b""), CONFIGURED).await.unwrap();
    host.node.wait_healthy().await;
    assert_eq!(proc::executable_path(moved.pid), Some(own));
    assert!(launch(moved.pid) == expected, "the launch has changed");
    manager.check_can_stay_stopped().await.unwrap();

    // Once PM2 is dead, the database's output has no reader, and Aegis then drops client writes.
    let process = manager.find_process().await.unwrap().unwrap();
    let pm2_pid = fs::read_to_string(home.join("pm2.pid")).unwrap();
    kill(pm2_pid.trim().parse().unwrap());
    wait_until(
        NODE_TIMEOUT,
        "the dead PM2 daemon is reported",
        async || manager.manager_status().await.problem.is_some(),
    )
    .await;
    assert!(process.is_running());
    kill(process.pid);
    let description = "the lookup fails instead of restarting the dead PM2 daemon";
    wait_until(NODE_TIMEOUT, description, async || {
        manager.find_process().await.is_err()
    })
    .await;
}

/// A shell script that boots systemd in the namespace. The root file system is read-only, except
/// for the test's directory.
const INIT_SCRIPT: &str = r#"
set -e
mount --make-rprivate /
mount --bind "$DIRECTORY" "$DIRECTORY"
mount -o remount,bind,ro /
mount -t proc proc /proc
mount -t tmpfs tmpfs /run
mount -t cgroup2 cgroup2 /sys/fs/cgroup
export container=other SYSTEMD_UNIT_PATH="$DIRECTORY/units:/lib/systemd/system:"
exec /lib/systemd/systemd --system --unit=tested.target --log-target=null
"#;

/// `proc::processes` would omit the child, because it is in another PID namespace.
fn child_of(pid: u32) -> Option<u32> {
    let output = Command::new("pgrep")
        .args(["-P", &pid.to_string()])
        .output()
        .ok()?;
    String::from_utf8(output.stdout).ok()?.trim().parse().ok()
}

#[tokio::test]
#[ignore = "needs root and systemd: cargo xtask test --real"]
async fn systemd_database_is_swapped_and_restarted() {
    // Boot systemd in new namespaces, with a minimal target unit.
    let directory = tempfile::tempdir().unwrap();
    let units = directory.path().join("units");
    fs::create_dir(&units).unwrap();
    fs::write(
        units.join("tested.target"),
        "[Unit]\nRequires=dbus.socket\n",
    )
    .unwrap();
    let mut unshare = Command::new("unshare");
    unshare
        .args(["--mount", "--pid", "--fork", "--uts", "--ipc", "--cgroup"])
        .args(["--kill-child", "sh", "-c", INIT_SCRIPT])
        .env("DIRECTORY", directory.path())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null());
    let mut unshare_process = unshare.spawn().expect("this test needs unshare");
    let unshare_pid = unshare_process.id();
    let run_in_namespace = |args: &[&str]| {
        let init = child_of(unshare_pid)?;
        let mut command = Command::new("nsenter");
        command.args(["--target", &init.to_string()]);
        command.args(["--mount", "--pid", "--uts", "--ipc", "--cgroup", "--"]);
        command.args(args).env(SYSTEMD_DIR_ENV, directory.path());
        // The default temporary directory is read-only inside the namespace.
        command.env("TMPDIR", directory.path());
        command.output().ok()
    };
    let is_up = || {
        let output = run_in_namespace(&["systemctl", "is-active", "tested.target"]);
        output.is_some_and(|output| output.status.success())
    };
    let deadline = tokio::time::Instant::now() + NODE_TIMEOUT;
    while !is_up() {
        let has_exited = unshare_process.try_wait().unwrap().is_some();
        if has_exited || tokio::time::Instant::now() > deadline {
            let _ = unshare_process.kill();
            let _ = unshare_process.wait();
            panic!("systemd did not start; this test needs root, systemd and permission to mount");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Run the test's body inside the namespaces.
    let program = std::env::current_exe().unwrap();
    let test = "managers::below_systemd";
    let arguments = [
        program.to_str().unwrap(),
        "--exact",
        test,
        "--ignored",
        "--nocapture",
    ];
    let test_output = run_in_namespace(&arguments).unwrap();
    unshare_process.kill().unwrap();
    unshare_process.wait().unwrap();
    let output_text = String::from_utf8_lossy(&test_output.stdout);
    assert!(
        test_output.status.success() && output_text.contains("1 passed"),
        "{test_output:?}"
    );
}

/// The body of `systemd_database_is_swapped_and_restarted`, which runs it inside the namespace.
/// Covers the `Restart=` policies `always`, `on-failure` and `no`.
#[tokio::test]
#[ignore = "runs only inside the namespace that systemd_database_is_swapped_and_restarted creates"]
async fn below_systemd() {
    let Some(directory) = std::env::var_os(SYSTEMD_DIR_ENV) else {
        return;
    };
    for restart in ["always", "on-failure", "no"] {
        let host = TestHost::new(&Recipe::healthy("1.0.0"));
        let unit = format!("db-{restart}.service");
        let (path, port) = (&host.settings.install_path, host.node.port.number);
        let variables = host.settings.environment.iter();
        let variables = variables.map(|(name, value)| format!("Environment={name}={value}\n"));
        let text = format!(
            "[Service]\nExecStart={} {}\nRestart={restart}\nTimeoutStopSec=300\n{}",
            path.display(),
            host.settings.arguments.join(" "),
            variables.collect::<String>()
        );
        fs::write(Path::new(&directory).join("units").join(&unit), text).unwrap();
        run_checked(Command::new("systemctl").arg("daemon-reload"));
        run_checked(Command::new("systemctl").args(["start", &unit]));
        host.node.wait_healthy().await;
        let pid = proc::find_database(&path.into(), port).unwrap();
        assert_eq!(
            detect_manager(pid),
            DetectedManager::Systemd { unit: unit.clone() }
        );
        let manager = ExternalManager::new(Systemd::new(&unit), path.clone(), host.root.path());
        // With `Restart=no`, systemd does not recover from a crash, so test only stop and start.
        if restart == "no" {
            let process = ProcessIdentity::from_pid(pid).unwrap();
            let digest = host.installed_digest();
            manager.stop(NODE_TIMEOUT, false).await.unwrap();
            let next = manager.start(digest, CONFIGURED).await.unwrap();
            assert_ne!(next, process);
        } else {
            assert_swap_and_crash_recovery(&host, &manager).await;
        }
        run_checked(Command::new("systemctl").args(["stop", &unit]));
        let status_report = manager.manager_status().await;
        assert_eq!(manager.find_process().await.unwrap(), None);
        assert!(status_report.name.contains(&unit));
    }
}

/// The packaged unit must meet the `systemd-analyze security` threshold and contain no unknown
/// keys.
#[test]
#[ignore = "needs systemd-analyze: cargo xtask test --real"]
fn shipped_systemd_unit_is_valid_and_hardened() {
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/systemd/aegis-updates.service");
    let mut analyze = Command::new("systemd-analyze");
    // Allows an exposure score of at most 2.8 out of 10.
    analyze.args(["security", "--offline=true", "--threshold=28"]);
    let output = analyze
        .arg(&unit)
        .output()
        .expect("this test needs systemd-analyze");
    assert!(output.status.success(), "{output:?}");
    let verified = Command::new("systemd-analyze")
        .arg("verify")
        .arg(&unit)
        .output();
    let output_text = String::from_utf8_lossy(&verified.unwrap().stderr).into_owned();
    assert!(
        !output_text.contains("Unknown") && !output_text.contains("Failed"),
        "{output_text}"
    );
}

/// Validates the other files in `deploy/` with the programs that they configure.
#[test]
#[ignore = "needs HAProxy, nginx, Node.js and promtool: cargo xtask test --real"]
fn shipped_configurations_are_valid() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    let directory = tempfile::tempdir().unwrap();
    let nginx = directory.path().join("nginx.conf");
    let upstream = deploy.join("nginx/aegis.conf");
    let text = format!(
        "pid {}/pid; events {{}} http {{ include {}; }}",
        directory.path().display(),
        upstream.display()
    );
    std::fs::write(&nginx, text).unwrap();
    let pm2 = deploy.join("pm2/ecosystem.config.js");
    let script = format!(
        "const [app] = require({:?}).apps; process.exit(app.treekill === false ? 0 : 1)",
        pm2.display().to_string()
    );
    let (nginx, haproxy) = (
        nginx.display().to_string(),
        deploy.join("haproxy/haproxy.cfg"),
    );
    let waiting_haproxy = deploy.join("haproxy/haproxy-wait.cfg");
    let prometheus = deploy.join("prometheus/prometheus.yml");
    let prometheus = prometheus.display().to_string();
    let alerts = prometheus.replace("prometheus.yml", "alerts.yml");
    let promtool = std::env::var("TESTED_PROMTOOL").unwrap_or_else(|_| "promtool".to_owned());
    for (program, arguments) in [
        ("haproxy", vec!["-c", "-f", haproxy.to_str().unwrap()]),
        (
            "haproxy",
            vec!["-c", "-f", waiting_haproxy.to_str().unwrap()],
        ),
        ("nginx", vec!["-t", "-q", "-c", &nginx]),
        ("node", vec!["-e", &script]),
        (promtool.as_str(), vec!["check", "rules", &alerts]),
        (
            promtool.as_str(),
            vec!["check", "config", "--syntax-only", &prometheus],
        ),
    ] {
        let output = Command::new(program).args(arguments).output();
        let output = output.unwrap_or_else(|error| panic!("this test needs {program}: {error}"));
        assert!(output.status.success(), "{program}: {output:?}");
    }
}

/// Each container's command line must parse, so the only error is the missing configuration (exit
/// code 78).
#[test]
fn shipped_container_commands_parse() {
    let compose = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/container/compose.yaml");
    let compose = std::fs::read_to_string(compose).unwrap();
    let compose: serde_json::Value = serde_yaml_ng::from_str(&compose).unwrap();
    let services = compose["services"].as_object().unwrap();
    assert_eq!(services.len(), 2);
    for (name, service) in services {
        let args = service["command"].as_array().unwrap();
        let args = args.iter().map(|arg| arg.as_str().unwrap());
        let result = Command::new(env!("CARGO_BIN_EXE_aegis-updates"))
            .args(args)
            .args(["--config", "/nowhere/config.toml"])
            .output()
            .unwrap();
        assert_eq!(result.status.code(), Some(78), "{name}: {result:?}");
    }
}
