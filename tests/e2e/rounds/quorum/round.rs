//! Runs one round, inside its namespaces.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_api::journal::Record;
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::releases::Release;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::checker::{self, History};
use super::credentials::{self, CA_FILE, ENVIRONMENT_FILE, OLD_PASSWORD};
use super::script::{FaultKind, Moment, Profile, Script};
use super::{faults, members, operator};
use crate::etcd::{PROFILE, client};
use crate::profiles::etcd::{self, ETCDCTL_PROFILE, NEW, OLD_MINOR, SMALL_QUOTA};
use crate::profiles::installed;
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
    let history = History {
        quarantines: read_quarantines(&round.lab).await,
        ..round.history.take()
    };
    checker::check(&round.script, history, acknowledged).await
}

/// Reads the journal, which also has the quarantines that the operator has lifted.
async fn read_quarantines(lab: &Lab) -> Vec<(String, String)> {
    let output = lab
        .hosts
        .cli()
        .args(["journal", "export"])
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let records = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Record>();
    let quarantines = records.filter_map(|record| match record.unwrap().fact.to_fact()? {
        Fact::Quarantined { version, why, .. } => Some((version, why)),
        _ => None,
    });
    quarantines.collect()
}

fn install(lab: &Lab, script: &Script, node: usize) {
    let etcdctl = installed::bin("etcd", NEW).join("etcdctl");
    let mut profile = match script.profile {
        Profile::Current => PROFILE.to_owned(),
        Profile::Released => RELEASED_PROFILE.to_owned(),
        Profile::Etcdctl => {
            ETCDCTL_PROFILE.replace("\"etcdctl\"", &format!("'{}'", etcdctl.display()))
        }
    };
    // With the strict check, etcd would not add the absent voter soon after a restart.
    let mut flags = format!("{SMALL_QUOTA} --strict-reconfig-check=false");
    if script.old_version == OLD_MINOR {
        // etcd 3.3 has another prefix, and needs a body in every POST.
        profile = profile
            .replace("/v3/", "/v3beta/")
            .replace(r#""POST", condition"#, r#""POST", body = "{}", condition"#);
    } else {
        flags += " --pre-vote --bcrypt-cost 4";
    }
    let uses_tls = script.has_fault(FaultKind::RenewedCertificate);
    let url = if uses_tls {
        flags += &format!(" {}", credentials::tls_flags(lab, node));
        credentials::tls_url(node)
    } else {
        etcd::url(node)
    };
    etcd::install(lab, node, script.old_version, &profile, &url, &flags);
    if uses_tls {
        lab.set(node, "database.ca_file", lab.path(node, CA_FILE));
    }
    if script.profile == Profile::Etcdctl {
        lab.set(
            node,
            "database.http.environment_file",
            lab.path(node, ENVIRONMENT_FILE),
        );
    }
}

async fn set_up(script: Script, directory: &Path) -> Round {
    let lab = Lab::new(directory);
    credentials::distribute(&lab, CA_FILE, &credentials::issue_certificates(&lab));
    credentials::distribute(
        &lab,
        ENVIRONMENT_FILE,
        &credentials::environment(OLD_PASSWORD),
    );
    for node in NODES {
        install(&lab, &script, node);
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
    if script.profile == Profile::Etcdctl {
        credentials::require_login().await;
        lab.wait_until_ok().await;
    }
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
