//! Runs the same effects on `HostModel` and on the real executor, with the built-in supervisor and
//! the reference node, and compares the result and the host's state after each one.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use aegis_updates_host::testing::{DesiredState, HostEffects};
use aegis_updates_host::{Executor, HookRunner, Hooks, HostPaths, LedgerFile};
use aegis_updates_host_os::{ExecutorLock, since_boot_ms, start_lock};
use aegis_updates_host_release::{FetchConfig, Keyring, find_any_prepared};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::BinarySource::{self, Backup, Running, Staged};
use aegis_updates_node::host_machine::{Effect, EffectOutput, Process};
use aegis_updates_node::host_model::HostModel;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::variables::env_number;

use self::Step::*;
use self::Version::{New, Old};
use crate::fake_cluster::FakeCluster;
use crate::test_host::{CONFIGURED, TestHost, aegis_adapter};

const TIMEOUT: Millis = Millis::seconds(20);

#[derive(Debug, Clone, Copy)]
enum Version {
    Old,
    New,
}

/// A short form of `Effect`. A printed sequence can be pasted into a test.
#[derive(Debug, Clone, Copy)]
enum Step {
    Stage(Version),
    CheckBackup(Version),
    BackUp(Version),
    Prepare(Version, BinarySource),
    RemovePrepared,
    Swap(Version),
    SwapLocked(Version),
    SwapExpired(Version),
    Stop,
    Start(Version),
    Drain,
    WaitDrained,
    Flush,
    Undrain,
    AskPeers,
    Check,
    RestartDaemon,
}

#[tokio::test]
async fn update_and_rollback_with_repeated_effects() {
    let update = [
        Stage(New),
        BackUp(Old),
        Prepare(New, Staged),
        Drain,
        WaitDrained,
        Flush,
        SwapLocked(New),
        Stop,
        Start(New),
        AskPeers,
        Undrain,
        Check,
    ];
    let rollback = [CheckBackup(Old), Swap(Old), Stop, Start(Old)];
    let steps = update.into_iter().chain(rollback);
    assert_agreement(steps.flat_map(|step| [step, step])).await;
}

#[tokio::test]
async fn effects_out_of_order() {
    assert_agreement([
        Undrain,
        Swap(New),
        SwapExpired(New),
        SwapExpired(Old),
        CheckBackup(Old),
        Start(New),
        Prepare(Old, Running),
        Prepare(New, Staged),
        BackUp(New),
        Prepare(Old, Staged),
        Prepare(New, Running),
        Stage(New),
        Stop,
        Prepare(Old, Running),
        Start(New),
    ])
    .await;
}

#[tokio::test]
async fn revert_across_daemon_restarts() {
    assert_agreement([
        Stage(New),
        SwapExpired(New),
        RestartDaemon,
        SwapLocked(New),
        BackUp(New),
        Prepare(Old, Running),
        Swap(Old),
        Start(Old),
        Prepare(Old, Backup),
        RestartDaemon,
        SwapLocked(Old),
        Prepare(Old, Backup),
        SwapLocked(Old),
        Prepare(New, Backup),
        RemovePrepared,
    ])
    .await;
}

/// `CONTRACT_SEEDS` sets the number of sequences.
#[tokio::test]
async fn generated_sequences() {
    let seeds = env_number("CONTRACT_SEEDS").unwrap_or(3);
    for seed in 0..seeds {
        let mut random = Random::new(seed);
        let steps = std::iter::repeat_with(|| random_step(&mut random)).take(25);
        assert_agreement([Stage(New)].into_iter().chain(steps)).await;
    }
}

fn random_step(random: &mut Random) -> Step {
    let version = *random.pick(&[Old, New]).unwrap();
    let steps = [
        Stage(version),
        CheckBackup(version),
        BackUp(version),
        Prepare(version, Staged),
        Prepare(version, Backup),
        Prepare(version, Running),
        RemovePrepared,
        Swap(version),
        SwapLocked(version),
        SwapExpired(version),
        Stop,
        Start(version),
        Drain,
        Undrain,
        RestartDaemon,
    ];
    *random.pick(&steps).unwrap()
}

async fn assert_agreement(steps: impl IntoIterator<Item = Step>) {
    let mut real = RealHost::start().await;
    let mut model = HostModel::started(real.digest(Old));
    assert_eq!(real.observe().await, Observed::of(&model));
    let mut sequence = Vec::new();
    for step in steps {
        sequence.push(step);
        // A wait that times out has no other way to show the sequence.
        print!("{step:?}, ");
        if let Some(effect) = real.effect(step) {
            let expected = model.apply(&effect, since_boot_ms());
            let mut actual = real.executor.run(&effect, &Default::default()).await;
            if let Ok(EffectOutput::Started { process, .. }) = &mut actual {
                *process = real.renumber(*process);
            }
            assert_eq!(
                actual.as_ref().map_err(|failure| failure.kind),
                expected.as_ref().map_err(|failure| failure.kind),
                "after {sequence:?}, the executor returned {actual:?} and the model {expected:?}"
            );
        } else {
            model.restart_daemon();
            real.executor = executor(&real.host, sequence.len());
        }
        // After a rejected start, the supervisor soon starts the installed binary.
        if model.supervised && model.can_launch() {
            model.launch(model.installed);
        }
        if model.running.is_some() {
            real.host.node.wait_healthy().await;
        }
        assert_eq!(
            real.observe().await,
            Observed::of(&model),
            "after {sequence:?}, the host (left) differs from the model (right)"
        );
    }
    println!();
}

/// The state that is visible from outside the daemon.
#[derive(Debug, PartialEq)]
struct Observed {
    installed: Option<Digest>,
    locked: bool,
    prepared: Option<Digest>,
    staged: BTreeSet<Digest>,
    backups: BTreeSet<Digest>,
    running: Option<Digest>,
    process: Option<Process>,
    supervised: bool,
    drained: bool,
}

impl Observed {
    fn of(model: &HostModel) -> Self {
        Self {
            installed: Some(model.installed),
            locked: model.locked,
            prepared: model.prepared,
            staged: model.staged.clone(),
            backups: model.backups.clone(),
            running: model.running,
            process: model.identity(),
            supervised: model.supervised,
            drained: model.drained,
        }
    }
}

struct RealHost {
    executor: Executor,
    host: TestHost,
    /// Indexed by `Version`.
    releases: [Release; 2],
    /// Every database process so far, in order.
    processes: Vec<Process>,
}

impl RealHost {
    async fn start() -> Self {
        let host = TestHost::new(&Recipe::healthy("1.0.0"));
        let releases = ["1.0.0", "1.1.0"].map(|it| host.build_release(&Recipe::healthy(it), it));
        for name in ["artifacts", "backups", "trust"] {
            fs::create_dir(host.root.path().join(name)).unwrap();
        }
        host.start().await;
        Self {
            executor: executor(&host, 0),
            host,
            releases,
            processes: Vec::new(),
        }
    }

    fn digest(&self, version: Version) -> Digest {
        self.releases[version as usize].sha256.parse().unwrap()
    }

    /// Returns `None` for `RestartDaemon`.
    fn effect(&self, step: Step) -> Option<Effect> {
        let (timeout, hooks) = (TIMEOUT, Vec::new());
        let swap = |version, not_after_ms, locked| Effect::Swap {
            digest: self.digest(version),
            not_after_ms,
            locked,
        };
        Some(match step {
            Stage(version) => {
                let release = &self.releases[version as usize];
                Effect::Stage {
                    target: Binary {
                        version: release.version.clone(),
                        digest: self.digest(version),
                    },
                    running: None,
                    url: format!("file://{}", release.path.display()),
                    back_up_data: false,
                    hands_over_work: false,
                    hooks,
                    timeout,
                }
            }
            CheckBackup(version) => Effect::CheckBackup {
                digest: self.digest(version),
                restore: None,
            },
            BackUp(version) => Effect::BackUp {
                digest: self.digest(version),
                timeout,
            },
            Prepare(version, from) => Effect::Prepare {
                digest: self.digest(version),
                from,
                timeout,
            },
            RemovePrepared => Effect::RemovePrepared,
            Swap(version) => swap(version, None, false),
            SwapLocked(version) => swap(version, Some(u64::MAX), true),
            SwapExpired(version) => swap(version, Some(0), false),
            Stop => Effect::Stop {
                timeout,
                stays_down: false,
            },
            Start(version) => Effect::Start {
                steps_aside: false,
                digest: self.digest(version),
                launch_config: CONFIGURED,
                copy: None,
                restore: None,
                timeout,
            },
            Drain => Effect::Drain { hooks, timeout },
            WaitDrained => Effect::WaitDrained {
                timeout,
                only_running: false,
            },
            Flush => Effect::Flush {
                for_reboot: false,
                timeout,
                hands_over_work: false,
            },
            Undrain => Effect::Undrain,
            AskPeers => Effect::AskPeers { timeout },
            Check => Effect::Check { hooks, timeout },
            RestartDaemon => return None,
        })
    }

    /// Numbers the processes from 1, as the model does.
    fn renumber(&mut self, process: Process) -> Process {
        self.processes.push(process);
        self.processes.dedup();
        let pid = u32::try_from(self.processes.len()).unwrap();
        Process {
            pid,
            start_time: u64::from(pid),
            ..process
        }
    }

    async fn observe(&mut self) -> Observed {
        let probe = self.executor.probe(false, TIMEOUT).await;
        let process = probe.process.map(|process| self.renumber(process));
        let (root, install) = (self.host.root.path(), self.host.settings.install());
        let prepared = find_any_prepared(&install).await.unwrap();
        Observed {
            installed: probe.database.installed,
            locked: start_lock::is_locked(&install),
            prepared: prepared.map(|file| file.digest()),
            staged: stored_digests(&root.join("artifacts")),
            backups: stored_digests(&root.join("backups")),
            running: probe.database.digest,
            process,
            supervised: self.host.status().await.desired == DesiredState::Up,
            drained: root.join("drained").exists(),
        }
    }
}

fn stored_digests(directory: &Path) -> BTreeSet<Digest> {
    let entries = fs::read_dir(directory).unwrap();
    entries
        .filter_map(|entry| entry.unwrap().file_name().to_str()?.parse().ok())
        .collect()
}

/// Creates an executor whose hooks keep the file `drained` while the node is drained. `number`
/// selects its lock file, because the executor that it replaces still holds a lock.
fn executor(host: &TestHost, number: usize) -> Executor {
    let root = host.root.path();
    let paths = HostPaths {
        install: host.settings.install(),
        artifacts: root.join("artifacts"),
        backups: root.join("backups"),
        port: host.node.port.number,
        fetch_config: FetchConfig::default(),
        keyring: Keyring::new(root.join("trust"), &FetchConfig::default()),
    };
    let marker = root.join("drained").display().to_string();
    let hooks = Hooks {
        after_drain: vec!["/bin/touch".to_owned(), marker.clone()],
        after_undrain: vec!["/bin/rm".to_owned(), "-f".to_owned(), marker],
        ..Hooks::default()
    };
    Executor::new(
        LedgerFile::new(root, root),
        aegis_adapter(&host.node.port.address(), NODE_TIMEOUT),
        host.manager.clone(),
        Arc::new(FakeCluster::new()),
        paths,
        ExecutorLock::try_acquire(&root.join(format!("lock-{number}"))).unwrap(),
    )
    .with_hooks(HookRunner::new(
        host.node.id.clone(),
        Arc::new(move || Ok((Default::default(), hooks.clone()))),
    ))
}
