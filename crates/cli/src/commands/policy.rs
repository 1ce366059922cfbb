//! The `policy` commands, which control how the cluster discovers and shares releases, and when it
//! rolls signed releases automatically. The API calls the last decision activation.
//!
//! A cohort is a named group of clusters to which a publisher can limit automatic rolls.

use std::collections::BTreeSet;

use aegis_updates_api::policies::{
    ActivationPolicy, DiscoveryPolicy, Evaluate, NextRelease, PolicyResponse, SetActivationPolicy,
    SharingPolicy,
};
use aegis_updates_api::releases::{Activation, ActivationDecision, ActivationReason, Releases};
use aegis_updates_cluster::journal::messages::describe_schedule;
use aegis_updates_model::base::duration::Millis;
use clap::Subcommand;

use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output;
use crate::output::activation::{format_activation, with_reasons};
use crate::output::term::note;
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Manage how releases are discovered, shared and rolled
    #[command(subcommand)]
    Policy(PolicyVerb),
}

#[derive(Debug, Subcommand)]
pub enum PolicyVerb {
    /// Show the cluster-wide policy
    ///
    /// For the policies of scopes, run `aegis-updates scope list`.
    Get,
    /// Set the update window for automatic rolls
    ///
    /// During the window, the cluster rolls the newest signed release and rolls back a revoked one,
    /// provided that every node is healthy. No release is rolled automatically while the cluster or
    /// a scope requires approvals.
    Set {
        /// Update window, such as 'mon-fri 02:00-04:00 Europe/Berlin' (default zone: UTC), or `never`
        ///
        /// 'daily 00:00-00:00' is always open. `never` turns automatic rolls off.
        #[arg(long, value_name = "HOURS", required_unless_present = "cohort")]
        window: Option<String>,
        /// Also roll releases signed for this cohort. Repeatable
        ///
        /// If you omit this flag, the cluster keeps its cohorts. `--cohort ''` removes them.
        #[arg(long)]
        cohort: Option<Vec<String>>,
    },
    /// Set how often the trusted repository is polled
    ///
    /// A host with a shorter `origins.look_every` polls more often while it is the leader.
    Discovery {
        /// Longest time between polls, from 1s to 24h, or `default` to let each host decide
        interval: String,
    },
    /// Set whether members serve releases to each other
    ///
    /// If sharing is off, each host downloads from the origin, and uploaded releases cannot be
    /// rolled. A host with `origins.shares = false` never serves releases.
    Sharing {
        /// Whether to allow sharing
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Check whether a signed release would be rolled automatically now
    ///
    /// If it would not, lists every reason and exits with status 3.
    Evaluate {
        /// Version of the signed release
        version: String,
    },
}

const POLICY: &[Column<PolicyResponse>] = columns![PolicyResponse:
    "automatic rolls" activation as format_schedule, "blocked" obstacles as format_obstacles,
    "next release" next_release as format_next_release, "trusted repository" repository as format_repository, "required approvals" approvals,
    "allowed URLs" url_allow, "discovery" discovery as DiscoveryPolicy::describe, "sharing" sharing as SharingPolicy::describe,
];

pub(crate) async fn run(session: &Session, Verbs::Policy(verb): Verbs) -> CommandResult {
    let (client, format) = (&session.client, session.globals.output);
    match verb {
        PolicyVerb::Get => {
            let response: PolicyResponse = client.policies().await?;
            output::print_fields(format, &response, &response, POLICY);
            output::warn_if_stale(response.stale_ms);
        }
        PolicyVerb::Set { window, cohort } => set(session, window.as_deref(), cohort).await?,
        PolicyVerb::Discovery { interval } => {
            let interval = (interval != "default").then(|| interval.parse::<Millis>());
            let interval = interval
                .transpose()
                .map_err(|error| Failure::usage(error.to_string()))?;
            let body = DiscoveryPolicy { interval };
            client.set_discovery_policy(&body).await?;
            note!("{}", body.describe());
        }
        PolicyVerb::Sharing { state } => {
            let body = SharingPolicy {
                enabled: state == "on",
            };
            client.set_sharing_policy(&body).await?;
            note!("{}", body.describe());
        }
        PolicyVerb::Evaluate { version } => {
            let body = Evaluate { version };
            let response: Activation = client.evaluate_activation(&body).await?;
            match format {
                Format::Table => output::line(&format!(
                    "rolled automatically: {}",
                    format_activation(&response)
                )),
                Format::Name => output::line(&output::cell(&response.decision)),
                format => output::print_document(format, &response),
            }
            if response.decision != ActivationDecision::Allow {
                return Ok(Exit::Refused);
            }
        }
    }
    Ok(Exit::Reached)
}

async fn set(
    session: &Session,
    window: Option<&str>,
    cohort: Option<Vec<String>>,
) -> Result<(), Failure> {
    let client = &session.client;
    let window = match window {
        None => None,
        Some("never") => Some(None),
        Some(window) => Some(Some(window.parse().map_err(Failure::usage)?)),
    };
    let body = SetActivationPolicy {
        window,
        cohorts: cohort.map(|names| names.into_iter().filter(|name| !name.is_empty()).collect()),
    };
    // Warn about a cohort that no release names, which may be a typo.
    if let Some(cohorts) = body.cohorts.as_ref().filter(|it| !it.is_empty()) {
        let response: Releases = client.releases().await?;
        let releases = response.releases.into_iter();
        let published_cohorts: BTreeSet<String> =
            releases.filter_map(|release| release.cohort).collect();
        for cohort in cohorts.difference(&published_cohorts) {
            note!("warning: no release is signed for cohort {cohort:?} yet");
        }
    }
    client.set_activation_policy(&body).await?;
    print_outlook(session).await;
    Ok(())
}

/// Reports the policy and what it will cause. The policy is already set, so a failed read only warns.
async fn print_outlook(session: &Session) {
    let policy = match session.client.policies().await {
        Ok(policy) => policy,
        Err(error) => {
            note!(
                "warning: the policy is set, but reading it back failed: {error}. Run `aegis-updates policy get`"
            );
            return;
        }
    };
    note!("{}", format_schedule(&policy.activation));
    if !policy.obstacles.is_empty() {
        note!("warning: {}", format_obstacles(&policy.obstacles));
    } else if policy.next_release.is_some() {
        note!("{}", format_next_release(&policy.next_release));
    }
}

fn format_obstacles(obstacles: &[ActivationReason]) -> String {
    match obstacles {
        [] => "-".to_owned(),
        _ => with_reasons("no release is rolled automatically, because:", obstacles),
    }
}

fn format_next_release(next: &Option<NextRelease>) -> String {
    let Some(next) = next else {
        return "-".to_owned();
    };
    let outcome = match next.activation.decision {
        ActivationDecision::Allow => "will be rolled automatically now",
        ActivationDecision::Defer => "will be rolled automatically later, because:",
        ActivationDecision::Deny => "will not be rolled automatically, because:",
    };
    let heading = format!("{} {outcome}", next.version);
    with_reasons(&heading, &next.activation.reasons)
}

fn format_schedule(policy: &ActivationPolicy) -> String {
    describe_schedule(policy.window.as_ref(), &policy.cohorts)
}

fn format_repository(repository: &Option<String>) -> String {
    let no_repository = || "none (signatures are not required)".to_owned();
    repository.clone().unwrap_or_else(no_repository)
}
