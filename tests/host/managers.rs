//! Tests databases under external process managers: the real PM2, and a real systemd as PID 1 of a
//! namespace. The database stays under its manager, a swap restarts it once, and the manager
//! restarts it after a crash.
//!
//! Also validates the files in `deploy/`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::host_machine::With;
use aegis_updates_host::binary::{apply_binary, prepare};
use aegis_updates_host::process::keeper::{Keeper, keeper_of};
use aegis_updates_host::process::{Life, Outside, Pm2, ProcessManager, Systemd, proc};
use aegis_updates_testbed::support::node::PATIENCE;
use aegis_updates_testbed::support::release::Recipe;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};

use crate::world::{Host, kill};

const PM2: &str = "TESTED_PM2";
/// Environment variable that passes the test directory to the copy of this binary inside the
/// systemd namespace.
const WITHIN: &str = "HOST_TEST_SYSTEMD";

fn ran(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output
}

/// Swaps the binary as a roll does, then kills the database and waits for its manager to restart
/// it.
async fn is_swapped_and_comes_back(host: &Host, manager: &Outside) {
    let running = async || manager.running().await.unwrap();
    let first = wait_for(PATIENCE, "it is found", running).await;
    host.place.wait_healthy().await;
    let managed = manager.managed().await;
    let trouble = (&managed.drift, &managed.trouble, managed.is_held);
    assert_eq!(trouble, (&None, &None, false));

    let release = host.mint(&Recipe::sound("1.1.0"), "release");
    let digest: Digest = release.sha256.parse().unwrap();
    let ready = prepare(&release.path, &host.settings.install_path, &digest);
    apply_binary(&ready.await.unwrap()).await.unwrap();
    manager.stop(PATIENCE, false).await.unwrap();
    // A restarted daemon repeats the stop. It must not send a second signal, which would hit the
    // new process.
    manager.stop(PATIENCE, false).await.unwrap();
    let second = manager
        .start(digest, With::Configured { plan: PlanId(1) })
        .await
        .unwrap();
    assert_ne!(first, second);
    host.place.wait_healthy().await;
    let health = host.place.health().await.unwrap().json();
    assert_eq!(health["version"], "1.1.0");
    let again = manager
        .start(digest, With::Configured { plan: PlanId(1) })
        .await
        .unwrap();
    assert_eq!(again, second, "it was restarted once");

    kill(second.pid);
    wait_until(PATIENCE, "its manager starts it again", async || {
        running().await.is_some_and(|life| life != second)
    })
    .await;
}

#[tokio::test]
async fn pm2_runs_it_a_database_under_pm2_stays_there() {
    let Some(program) = std::env::var_os(PM2) else {
        println!("skipped: needs pm2, which `cargo xtask setup` installs where there is npm");
        return;
    };
    let host = Host::new(&Recipe::sound("1.0.0"));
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
    let mut start = pm2();
    start
        .arg("start")
        .arg(&host.settings.install_path)
        .args(["--name", "db", "--interpreter", "none", "--"])
        .args(&host.settings.arguments)
        .envs(&host.settings.environment);
    ran(&mut start);
    let (path, port) = (&host.settings.install_path, host.place.port.number);
    let pid = proc::serving(&path.into(), port).unwrap();
    let found = Keeper::Pm2 {
        name: "db".to_owned(),
        home: home.clone(),
    };
    assert_eq!(keeper_of(pid), found);
    let kept = Pm2::new("db".to_owned(), home.clone());
    let manager = Outside::new(kept, path.clone(), host.root.path());
    is_swapped_and_comes_back(&host, &manager).await;

    // Once PM2 is dead, the database's output has no reader, and Aegis then drops client writes.
    let life = manager.running().await.unwrap().unwrap();
    let god = fs::read_to_string(home.join("pm2.pid")).unwrap();
    kill(god.trim().parse().unwrap());
    wait_until(PATIENCE, "the dead PM2 daemon is reported", async || {
        manager.managed().await.trouble.is_some()
    })
    .await;
    assert!(life.is_running());
    kill(life.pid);
    let is_not_started = "a PM2 that was ended is not started by a question";
    wait_until(PATIENCE, is_not_started, async || {
        manager.running().await.is_err()
    })
    .await;
}

/// Boots systemd in the namespace. The root file system is read-only, except for the test's
/// directory.
const INIT: &str = r#"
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

fn below(pid: u32) -> Option<u32> {
    let mut all = proc::processes().ok()?.into_iter();
    all.find(|child| proc::parent(*child) == Some(pid))
}

#[tokio::test]
async fn a_database_under_systemd_stays_there() {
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
        .args(["--kill-child", "sh", "-c", INIT])
        .env("DIRECTORY", directory.path())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null());
    let Ok(mut unshared) = unshare.spawn() else {
        println!("skipped: needs unshare");
        return;
    };
    let outer = unshared.id();
    let within = |words: &[&str]| {
        let init = below(outer)?;
        let mut command = Command::new("nsenter");
        command.args(["--target", &init.to_string()]);
        command.args(["--mount", "--pid", "--uts", "--ipc", "--cgroup", "--"]);
        command.args(words).env(WITHIN, directory.path());
        // The default temporary directory is read-only inside the namespace.
        command.env("TMPDIR", directory.path());
        command.output().ok()
    };
    let is_up = || {
        let asked = within(&["systemctl", "is-active", "tested.target"]);
        asked.is_some_and(|asked| asked.status.success())
    };
    let end = tokio::time::Instant::now() + PATIENCE;
    while !is_up() {
        let ended = unshared.try_wait().unwrap().is_some();
        if ended || tokio::time::Instant::now() > end {
            println!("skipped: needs root, systemd, and leave to mount");
            let _ = unshared.kill();
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let program = std::env::current_exe().unwrap();
    let test = "managers::below_systemd";
    let arguments = [
        program.to_str().unwrap(),
        "--exact",
        test,
        "--ignored",
        "--nocapture",
    ];
    let ran = within(&arguments).unwrap();
    unshared.kill().unwrap();
    unshared.wait().unwrap();
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success() && said.contains("1 passed"), "{ran:?}");
}

/// Covers the `Restart=` policies `always`, `on-failure` and `no`.
#[tokio::test]
#[ignore = "a copy of this test runs it below a systemd of its own"]
async fn below_systemd() {
    let Some(directory) = std::env::var_os(WITHIN) else {
        return;
    };
    for restart in ["always", "on-failure", "no"] {
        let host = Host::new(&Recipe::sound("1.0.0"));
        let unit = format!("db-{restart}.service");
        let (path, port) = (&host.settings.install_path, host.place.port.number);
        let variables = host.settings.environment.iter();
        let variables = variables.map(|(name, value)| format!("Environment={name}={value}\n"));
        let text = format!(
            "[Service]\nExecStart={} {}\nRestart={restart}\nTimeoutStopSec=300\n{}",
            path.display(),
            host.settings.arguments.join(" "),
            variables.collect::<String>()
        );
        fs::write(Path::new(&directory).join("units").join(&unit), text).unwrap();
        ran(Command::new("systemctl").arg("daemon-reload"));
        ran(Command::new("systemctl").args(["start", &unit]));
        host.place.wait_healthy().await;
        let pid = proc::serving(&path.into(), port).unwrap();
        assert_eq!(keeper_of(pid), Keeper::Systemd { unit: unit.clone() });
        let manager = Outside::new(Systemd::new(&unit), path.clone(), host.root.path());
        if restart == "no" {
            let life = Life::of(pid).unwrap();
            let digest = host.installed();
            manager.stop(PATIENCE, false).await.unwrap();
            let next = manager
                .start(digest, With::Configured { plan: PlanId(1) })
                .await
                .unwrap();
            assert_ne!(next, life);
        } else {
            is_swapped_and_comes_back(&host, &manager).await;
        }
        ran(Command::new("systemctl").args(["stop", &unit]));
        let managed = manager.managed().await;
        assert_eq!(manager.running().await.unwrap(), None);
        assert!(managed.name.contains(&unit));
    }
}

/// The packaged unit must meet the `systemd-analyze security` threshold and contain no unknown
/// keys.
#[test]
fn the_shipped_unit_is_sound_and_strict() {
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/systemd/aegis-updates.service");
    let mut analyze = Command::new("systemd-analyze");
    analyze.args(["security", "--offline=true", "--threshold=26"]);
    let Ok(judged) = analyze.arg(&unit).output() else {
        println!("skipped: needs systemd-analyze");
        return;
    };
    assert!(judged.status.success(), "{judged:?}");
    let verified = Command::new("systemd-analyze")
        .arg("verify")
        .arg(&unit)
        .output();
    let said = String::from_utf8_lossy(&verified.unwrap().stderr).into_owned();
    assert!(
        !said.contains("Unknown") && !said.contains("Failed"),
        "{said}"
    );
}

/// Validates the other files in `deploy/` with the programs that they configure.
#[test]
fn shipped_configurations_are_read_by_their_programs() {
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
    let prometheus = deploy.join("prometheus/prometheus.yml");
    let prometheus = prometheus.display().to_string();
    let alerts = prometheus.replace("prometheus.yml", "alerts.yml");
    for (program, arguments) in [
        ("haproxy", vec!["-c", "-f", haproxy.to_str().unwrap()]),
        ("nginx", vec!["-t", "-q", "-c", &nginx]),
        ("node", vec!["-e", &script]),
        ("promtool", vec!["check", "rules", &alerts]),
        (
            "promtool",
            vec!["check", "config", "--syntax-only", &prometheus],
        ),
    ] {
        match Command::new(program).args(arguments).output() {
            Ok(judged) => assert!(judged.status.success(), "{program}: {judged:?}"),
            Err(_) => println!("skipped: needs {program}"),
        }
    }
}

/// Each container's command line must parse, so the only error is the missing configuration (exit
/// code 78).
#[test]
fn shipped_containers_start_the_program_as_it_is() {
    let compose = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/container/compose.yaml");
    let compose = std::fs::read_to_string(compose).unwrap();
    let compose: serde_json::Value = serde_yaml_ng::from_str(&compose).unwrap();
    let services = compose["services"].as_object().unwrap();
    assert_eq!(services.len(), 2);
    for (name, service) in services {
        let words = service["command"].as_array().unwrap();
        let words = words.iter().map(|word| word.as_str().unwrap());
        let done = Command::new(env!("CARGO_BIN_EXE_aegis-updates"))
            .args(words)
            .args(["--config", "/nowhere/config.toml"])
            .output()
            .unwrap();
        assert_eq!(done.status.code(), Some(78), "{name}: {done:?}");
    }
}
