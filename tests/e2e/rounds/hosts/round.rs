//! Sets up a script's host, and records what the control and each later step left behind.
//!
//! The control is a restart by hand before the adoption. The round then writes keys, documents and
//! secrets, and runs a roll, sometimes a rollback or a restart, and another restart by hand. During
//! each plan, a local or remote client writes keys and asks `/health`. It allows a minute and never
//! retries.

use std::fs;
use std::path::Path;

use super::checker::{self, Ending, Observation};
use super::script::{Login, Manager, Script, Step};
use crate::host_setups::host::Host;
use crate::real_aegis::{NEW, OLD, prebuilt_server};
use crate::rounds::data::releases::{build_hook_library, with_hook};
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::Timeline;

pub const FUNCTIONS: &str = "/opt/host/generated_host.sh";

pub fn run(seed: u64) -> Outcome {
    let script = &Script::new(seed);
    let timeline = Timeline::start();
    let host = boot(script.manager, &script.to_string());
    let call = |command: &str| {
        timeline.log(command.to_owned());
        host.run(&format!(". {FUNCTIONS}; {command}"))
    };
    let observe = |step: Step| -> Observation {
        let output = call(&format!("observe {step:?}"));
        serde_json::from_str(output.lines().last().unwrap()).unwrap()
    };
    call("set_up_host");
    let control = observe(Step::RestartByHand);
    assert!(
        control.exit_code == 0 && control.not_serving.is_empty(),
        "the control failed, so the generated host is invalid"
    );
    call("adopt");

    let mut outcome = Outcome::default();
    let mut next = Some(Step::Roll);
    while let Some(step) = next {
        let after = observe(step);
        for (harm, example) in checker::check(script, &control, step, &after) {
            let example = format!("{step:?}: {example}");
            outcome.harms.entry(format!("{harm:?}")).or_insert(example);
        }
        let ending = checker::classify(script, step, &after);
        outcome.covered.push(format!("{step:?}{ending:?}"));
        if after.was_daemon_killed {
            outcome.faults.push("KillDaemon".to_owned());
        }
        next = next_step(script, step, ending).filter(|_| after.not_serving.is_empty());
    }
    if !outcome.harms.is_empty() {
        call("print_logs");
    }
    outcome
}

fn next_step(script: &Script, step: Step, ending: Ending) -> Option<Step> {
    match (step, ending) {
        (Step::RestartByHand, _) | (_, Ending::Stuck) => None,
        (Step::Roll, Ending::Completed) => script.second_plan.or(Some(Step::RestartByHand)),
        (Step::Roll, _) if script.login == Login::Added => Some(Step::Restart),
        _ => Some(Step::RestartByHand),
    }
}

/// Boots a host that has the releases and [`FUNCTIONS`]. `choices` assigns that file's variables.
pub fn boot(manager: Manager, choices: &str) -> Host {
    let host = Host::boot();
    if manager == Manager::Pm2 {
        host.install_pm2();
    }
    let directory = tempfile::tempdir().unwrap();
    host.copy(&build_hook_library(directory.path()), "/opt/host/hook.so");
    for version in [OLD, NEW] {
        // A rehearsal has no network interface.
        let hook = format!("! grep -q eth0 /proc/net/dev || {FUNCTIONS} live_start {version}");
        let binary = fs::read(prebuilt_server(version).path).unwrap();
        let path = directory.path().join(version);
        fs::write(&path, with_hook(&binary, &hook)).unwrap();
        host.copy(&path, &format!("/releases/{version}"));
    }
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab");
    for name in ["generated_host.sh", "service_files.sh"] {
        host.copy(&sources.join(name), &format!("/opt/host/{name}"));
    }
    host.run(&format!(
        "echo OLD={OLD} NEW={NEW} {choices} > /opt/host/choices"
    ));
    host
}
