//! The `cluster` commands: membership, leadership, settings, CA rotation and join tokens. Holds
//! (temporary blocks on updates), backups and `can-stop` are dispatched to their own modules.
//!
//! `init`, `join` and `recover` are declared here, but `daemon::command` in the root crate
//! implements them, because they work on the daemon's local files.

use std::path::{Path, PathBuf};

use aegis_updates_api as api;
use aegis_updates_api::cluster::{
    Cluster, Member, MemberAddressRequest, Members, ProvidedCa, ReplaceCa, ReplaceMemberRequest,
    SettingsRequest, TransferLeaderRequest,
};
use aegis_updates_api::tokens::CreateJoinToken;
use aegis_updates_cluster::state_machine::commands as machine;
use aegis_updates_model::base::duration::Millis;
use clap::{Args, Subcommand};

use super::backup::ArchiveVerb;
use super::can_stop::can_stop;
use super::hold::{self, HoldVerb};
use super::{backup, removal};
use crate::exit::{Exit, Failure};
use crate::globals::DEFAULT_CONFIG;
use crate::options::node_name;
use crate::output::term::note;
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Manage the cluster's members, settings, holds and backups
    #[command(subcommand)]
    Cluster(ClusterVerb),
}

#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Create a new cluster on this host
    ///
    /// Run this on one host, and add the others with `cluster join`. Repeating it changes nothing.
    Init {
        /// Path to the daemon's configuration file
        #[arg(long, default_value = DEFAULT_CONFIG, value_name = "FILE")]
        config: PathBuf,
        /// Use this CA certificate instead of generating a CA. Requires --ca-key
        #[arg(long, requires = "ca_key", value_name = "FILE")]
        ca_certificate: Option<PathBuf>,
        /// Private key of that CA. Every voter stores a copy, to admit new hosts
        #[arg(long, requires = "ca_certificate", value_name = "FILE")]
        ca_key: Option<PathBuf>,
        /// Save the admin token in this file instead of printing it
        #[arg(long, value_name = "FILE")]
        save_token: Option<PathBuf>,
    },
    /// Recover the cluster from this host after permanently losing a majority
    ///
    /// This host becomes the only member. Stop its daemon first.
    Recover {
        /// Path to the daemon's configuration file
        #[arg(long, default_value = DEFAULT_CONFIG, value_name = "FILE")]
        config: PathBuf,
    },
    /// Join this host to an existing cluster
    ///
    /// Start the daemon after joining. On a host that is already a member, this changes nothing.
    Join {
        /// Path to the daemon's configuration file
        #[arg(long, default_value = DEFAULT_CONFIG, value_name = "FILE")]
        config: PathBuf,
        /// File that contains a token from `cluster join-token`, or - for stdin
        #[arg(long, value_name = "FILE")]
        join_token_file: PathBuf,
    },
    /// Show the cluster's leader, term and voters, and the connected member
    Show,
    /// List the members with their roles and addresses
    Members,
    /// Transfer leadership to another member
    Transfer {
        /// Node that becomes the leader
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Give the connected member the new address of another member
    ///
    /// If every host's address changed, run this on one host, once for each other node.
    Moved {
        /// Node whose address changed
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// New address of its member listener (`listen.members`)
        #[arg(value_name = "HOST:PORT")]
        peer: String,
    },
    /// Promote a learner to voter
    Promote {
        /// Node to promote
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Demote a voter to learner
    Demote {
        /// Node to demote
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Replace a member with one that has already joined
    Replace {
        /// Node to remove from the cluster
        #[arg(value_parser = node_name::as_text)]
        old: String,
        /// Node that replaces it
        #[arg(long = "with", value_name = "NEW", value_parser = node_name::as_text)]
        new: String,
    },
    /// Remove a node from the cluster without affecting its database
    Remove {
        /// Node to remove
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Change the cluster's settings
    Set(SetArgs),
    /// Replace the cluster's CA without downtime
    ///
    /// Every voter stores the CA's private key. Remove lost or stolen hosts first.
    RotateCa {
        /// Use this CA certificate instead of generating a CA. Requires --ca-key
        #[arg(long, requires = "ca_key", value_name = "FILE")]
        ca_certificate: Option<PathBuf>,
        /// Private key of that CA. Every voter stores a copy
        #[arg(long, requires = "ca_certificate", value_name = "FILE")]
        ca_key: Option<PathBuf>,
    },
    #[command(flatten)]
    Hold(HoldVerb),
    #[command(flatten)]
    Archive(ArchiveVerb),
    /// Check whether a host can be restarted now
    ///
    /// Run this before you install a new package or kernel. Exits with status 0 if the host can be
    /// restarted, 3 if the cluster cannot spare it now, and 10 if stopping its database may lose data.
    CanStop {
        /// Node that runs on the host
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// Wait until the host can be restarted, or until --timeout
        #[arg(long)]
        wait: bool,
    },
    /// Create a token that lets a host join the cluster
    JoinToken {
        /// Lifetime of the token, such as 10m [default: 1h]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<Millis>,
        /// Let any number of hosts join until the token expires
        #[arg(long)]
        reusable: bool,
    },
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// URL prefixes that releases may come from. Replaces the existing list
    ///
    /// Separate prefixes with commas, as in `https://releases.example.com/,upload://`.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    url_allow: Option<Vec<String>>,
    /// URL template that `roll VERSION` downloads releases from
    ///
    /// For example, `https://releases.example.com/{version}/aegis-server`.
    #[arg(long, value_name = "URL")]
    release_source: Option<String>,
    /// Maximum number of voters. Must be odd
    #[arg(long, value_name = "N")]
    max_voters: Option<usize>,
    /// Approvals that an update needs from people other than its author (0: none)
    #[arg(long, value_name = "N")]
    approvals: Option<usize>,
    /// Take a state snapshot automatically every N identity epochs (0: never)
    #[arg(long, value_name = "N")]
    snapshot_every: Option<u64>,
    /// Voters that must approve a state snapshot, from a majority to all (0: a majority)
    #[arg(long, value_name = "N")]
    snapshot_approvals: Option<usize>,
}

// `asked` is the API's name for the member that served the request.
const CLUSTER: &[Column<Cluster>] = columns![Cluster:
    "cluster" cluster, "version" version, "incarnation" incarnation, "leader" leader, "term" term,
    "voter IDs" voters, "learner IDs" learners, "membership changing" changing, "CA rotation" replacing_ca,
    "active plans" live_plans, "allowed URLs" settings as format_allowed_urls, "required approvals" settings as approvals,
    "connected to" asked.node, "member role" asked.role,
    "applied index" asked.applied, "quorum ack age (ms)" asked.quorum_ack_age_ms,
    "plaintext" asked.insecure_plaintext,
];
const MEMBERS: &[Column<Member>] = columns![Member:
    "NODE" node, "MEMBER" member, "ROLE" role, "LEADER" leads, "PEER" peer, "API" api, "ZONE" zone,
    "OTHER VERSION" other_version,
];

pub(crate) async fn run(session: &Session, Verbs::Cluster(verb): Verbs) -> CommandResult {
    let client = &session.client;
    match verb {
        ClusterVerb::Init { .. } | ClusterVerb::Join { .. } | ClusterVerb::Recover { .. } => {
            return Err(Failure::usage(crate::session::NEEDS_DAEMON));
        }
        ClusterVerb::Show => show(session).await?,
        ClusterVerb::Members => {
            let response: Members = client.members().await?;
            output::print_rows(
                session.globals.output,
                &response,
                &response.members,
                MEMBERS,
            );
            output::warn_if_stale(response.stale_ms);
        }
        ClusterVerb::Transfer { node } => {
            let body = TransferLeaderRequest { to: node };
            client.transfer_leader(&body).await?;
            note!("transferred leadership to {}", body.to);
        }
        ClusterVerb::Moved { node, peer } => update_address(session, &node, peer).await?,
        ClusterVerb::Promote { node } => {
            client.promote_member(&node).await?;
            note!("promoted {node} to voter");
        }
        ClusterVerb::Demote { node } => {
            // `by_name` asks the user to confirm by typing the cluster's name.
            confirm::by_name(
                session,
                &format!("{node} will be demoted to learner and stop voting."),
            )
            .await?;
            client.demote_member(&node).await?;
            note!("demoted {node} to learner");
        }
        ClusterVerb::Replace { old, new } => {
            removal::replace(session, ReplaceMemberRequest { old, new }).await?
        }
        ClusterVerb::Remove { node } => removal::remove(session, &node).await?,
        ClusterVerb::Set(settings) => set(session, settings).await?,
        ClusterVerb::Hold(verb) => hold::run(session, verb).await?,
        ClusterVerb::Archive(verb) => return backup::run(session, verb).await,
        ClusterVerb::CanStop { node, wait } => return can_stop(session, &node, wait).await,
        ClusterVerb::RotateCa {
            ca_certificate,
            ca_key,
        } => rotate_ca(session, ca_certificate.zip(ca_key)).await?,
        ClusterVerb::JoinToken { ttl, reusable } => {
            let ttl = ttl.map(|ttl| ttl.to_string());
            let body = CreateJoinToken { ttl, reusable };
            let token = client.create_join_token(&body).await?;
            super::token::print_secret(session, &token);
        }
    }
    Ok(Exit::Reached)
}

async fn show(session: &Session) -> Result<(), Failure> {
    let response: Cluster = session.client.cluster().await?;
    output::print_fields(session.globals.output, &response, &response, CLUSTER);
    output::warn_if_stale(response.stale_ms);
    Ok(())
}

/// Changes the given settings, then reads them back and prints their new values.
async fn set(session: &Session, settings: SetArgs) -> Result<(), Failure> {
    let body = SettingsRequest {
        url_allow: settings.url_allow,
        release_source: settings.release_source,
        max_voters: settings.max_voters,
        approvals: settings.approvals,
        snapshot_every: settings.snapshot_every,
        snapshot_approvals: settings.snapshot_approvals,
    };
    let api::WriteOutcome { changed } = session.client.change_settings(&body).await?;
    output::print_for_programs(session.globals.output, &api::WriteOutcome { changed });
    let cluster: Cluster = session.client.cluster().await?;
    let Some(current) = cluster.settings else {
        return Ok(());
    };
    if !changed {
        note!("no change: the settings already have these values");
    }
    if body.url_allow.is_some() {
        note!("allowed release URLs: {}", current.url_allow.join(", "));
    }
    if body.max_voters.is_some() {
        note!("maximum number of voters: {}", current.voters_max);
    }
    if body.release_source.is_some()
        && let Some(source) = &current.release_source
    {
        note!("`aegis-updates roll VERSION` downloads releases from {source}");
    }
    match current.approvals {
        _ if body.approvals.is_none() => {}
        0 => note!("updates do not require approval"),
        1 => note!("updates require 1 approval from someone other than their author"),
        count => note!("updates require {count} approvals from people other than their author"),
    }
    match body.snapshot_approvals {
        None => {}
        Some(0) => note!("a majority of the voters must approve a state snapshot"),
        Some(count) => note!(
            "{count} of the voters must approve a state snapshot; `cluster backup` and \
             `roll --snapshot` need that many to be reachable"
        ),
    }
    match body.snapshot_every {
        None => {}
        Some(0) => note!("automatic state snapshots are turned off"),
        Some(every) => {
            note!("a state snapshot is taken at least once every {every} identity epochs")
        }
    }
    Ok(())
}

/// Starts a CA rotation, with the given certificate and key files or else with a generated CA.
async fn rotate_ca(
    session: &Session,
    provided_ca: Option<(PathBuf, PathBuf)>,
) -> Result<(), Failure> {
    let read = |path: &Path| {
        let text = aegis_updates_host_os::files::read_pem(path);
        text.map_err(|error| Failure::usage(format!("failed to read {}: {error}", path.display())))
    };
    let provided_ca = provided_ca.map(|(certificate, key)| {
        let (certificate, key) = (read(&certificate)?, read(&key)?);
        Ok::<_, Failure>(ProvidedCa { certificate, key })
    });
    let body = ReplaceCa {
        ca: provided_ca.transpose()?,
    };
    let api::WriteOutcome { changed } = session.client.replace_ca(&body).await?;
    if changed {
        note!("CA rotation started; it completes automatically once every member uses the new CA")
    } else {
        note!("a CA rotation is already in progress; wait for it to finish before starting another")
    }
    note!("to see which members it is waiting for, run `aegis-updates cluster show`");
    note!(
        "join tokens created before the rotation completes stop working; create new ones after it"
    );
    note!(
        "if the API uses the cluster's CA (an empty [tls] table), remote clients and metrics \
         scrapers need the new CA: when the rotation completes, copy tls/ca.pem from a member's \
         node.data_dir over the file that they pass to --ca-file"
    );
    Ok(())
}

/// Gives the connected member the new address of another member.
async fn update_address(session: &Session, node: &str, peer: String) -> Result<(), Failure> {
    let body = MemberAddressRequest { peer };
    session.client.set_member_address(node, &body).await?;
    note!("this member now connects to {node} at {}", body.peer);
    Ok(())
}

fn format_allowed_urls(settings: &Option<machine::Settings>) -> String {
    output::cell(&settings.as_ref().map(|settings| &settings.url_allow))
}

fn approvals(settings: &Option<machine::Settings>) -> String {
    output::cell(&settings.as_ref().map(|settings| settings.approvals))
}
