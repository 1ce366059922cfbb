//! Runs one round, inside its namespaces.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_testbed::releases::Release;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::checker::{self, History};
use super::script::{Moment, Profile, Script};
use super::{faults, members, operator};
use crate::etcd::{PROFILE, client};
use crate::profiles::etcd::{self, NEW, OLD_MINOR, SMALL_QUOTA};
use crate::profiles::lab::{Lab, NODES};
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase};

const RELEASED_PROFILE: &str = include_str!("../../etcd/released-profile.toml");
/// The version under which a bad release is rolled. It reports [`NEW`].
pub const WRONG_VERSION: &str = "3.4.17";
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

pub struct Round {
    pub script: Script,
    pub lab: Lab,
    pub releases: Vec<Release>,
    pub history: RefCell<History>,
}

impl Round {
    pub fn has_faults(&self) -> bool {
        self.history.borrow().ended_faults < self.script.faults.len()
    }

    pub async fn reach(&self, moment: Moment) {
        let (Moment::Stopped(count) | Moment::Returned(count)) = moment else {
            // Leave time to create the plan.
            return sleep(Duration::from_secs(2)).await;
        };
        while self.lab.timeline.phase() == Phase::Rolling {
            let stop = self.history.borrow().stops.get(count - 1).copied();
            if let Some(stop) = stop
                && (matches!(moment, Moment::Stopped(_))
                    || client::status(&etcd::address(stop.node)).await.is_some())
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

pub async fn run(script: Script, directory: &Path) -> Outcome {
    let round = set_up(script, directory).await;
    let faults = round
        .script
        .faults
        .iter()
        .map(|fault| faults::inject(&round, *fault));
    let (acknowledged, ..) = tokio::join!(
        write(&round),
        members::observe(&round),
        join_all(faults),
        Box::pin(operator::operate(&round))
    );
    checker::check(&round.script, round.history.take(), acknowledged).await
}

async fn set_up(script: Script, directory: &Path) -> Round {
    let mut profile = match script.profile {
        Profile::Current => PROFILE,
        Profile::Released => RELEASED_PROFILE,
    }
    .to_owned();
    // With the strict check, etcd would not add the absent voter soon after a restart.
    let mut flags = format!("{SMALL_QUOTA} --strict-reconfig-check=false");
    if script.old_version == OLD_MINOR {
        // etcd 3.3 has another prefix, and needs a body in every POST.
        profile = profile
            .replace("/v3/", "/v3beta/")
            .replace(r#""POST", condition"#, r#""POST", body = "{}", condition"#);
    } else {
        flags += " --pre-vote";
    }
    let lab = Lab::new(directory);
    for node in NODES {
        etcd::install(
            &lab,
            node,
            script.old_version,
            &profile,
            &etcd::url(node),
            &flags,
        );
    }
    let mut releases = vec![
        lab.publish("etcd", NEW),
        lab.publish("etcd", script.old_version),
    ];
    if script.reports_wrong_version {
        // Another digest keeps the good release out of this one's quarantine.
        let mut binary = fs::read(&releases[0].path).unwrap();
        binary.push(0);
        let path = directory.join(WRONG_VERSION);
        fs::write(&path, binary).unwrap();
        releases.push(Release::from_file(WRONG_VERSION, &path).unwrap());
    }
    lab.start().await;
    Round {
        script,
        lab,
        releases,
        history: RefCell::default(),
    }
}

/// Writes to the members in turn until the round ends. Returns the number of acknowledged keys.
async fn write(round: &Round) -> u64 {
    let (mut acknowledged, mut node) = (0, 0);
    while round.lab.timeline.phase() < Phase::Ended {
        if client::put(&etcd::address(node), acknowledged, REQUEST_TIMEOUT).await {
            acknowledged += 1;
        }
        node = (node + 1) % NODES.len();
        sleep(WRITE_INTERVAL).await;
    }
    acknowledged
}
