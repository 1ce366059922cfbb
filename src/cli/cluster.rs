//! The cluster: who leads, who votes, who may join.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::archive::{self, ArchiveVerb};
use super::args::DEFAULT_CONFIG;
use super::can_stop::can_stop;
use super::exit::{Exit, Failure};
use super::hold::{self, HoldVerb};
use super::output::{self, Column, columns};
use super::say::note;
use super::{Done, Session, confirm};
use crate::api::cluster::{
    Cluster, Finalize, Finalized, Member, Members, Moved, OwnCa, Replace, ReplaceCa, Set, Transfer,
};
use crate::api::tokens::Lasting;
use crate::api::{self, Nothing};
use crate::base::duration::Millis;
use crate::base::version::Supported;
use crate::machine::commands as machine;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// The cluster's members and leader
    #[command(subcommand)]
    Cluster(ClusterVerb),
}

#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Form a new cluster on this host; done once, on one host
    Init {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// Your own CA's certificate instead of a new CA; with --ca-key
        #[arg(long, requires = "ca_key")]
        ca_certificate: Option<PathBuf>,
        /// Its key: every voter will hold a copy, with which hosts are admitted
        #[arg(long, requires = "ca_certificate")]
        ca_key: Option<PathBuf>,
    },
    /// Go on from this host alone, after a majority of the members was lost for good; its daemon must be stopped
    Recover {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Make this host a member of a cluster; its daemon is started afterwards
    Join {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// The file that holds the join token
        #[arg(long)]
        join_token_file: PathBuf,
    },
    /// Leader, term, voters, and the member that answers
    Show,
    /// Every member: voter or learner, and where it is reached
    Members,
    /// Who leads
    Leader,
    /// Hand leadership to a node's member
    Transfer { node: String },
    /// Tell the member you ask where another is reached now; for a cluster whose hosts have all moved
    Moved {
        node: String,
        /// host:port of its listen.members
        peer: String,
    },
    /// Make a learner a voter
    Promote { node: String },
    /// Make a voter a learner
    Demote { node: String },
    /// Have one member take another's place; NEW has joined before
    Replace {
        /// The member that leaves
        old: String,
        /// The one that stays in its place
        #[arg(long = "with", value_name = "NEW")]
        new: String,
    },
    /// Take a node out of the cluster; its database is not touched
    Remove { node: String },
    /// Change what was set when the cluster was formed
    Set(Settings),
    /// Replace the cluster's CA, whose key every voter holds, while all goes on; remove lost or stolen hosts first
    RotateCa {
        /// Your own CA's certificate instead of a new CA; with --ca-key
        #[arg(long, requires = "ca_key")]
        ca_certificate: Option<PathBuf>,
        /// Its key: every voter will hold a copy
        #[arg(long, requires = "ca_certificate")]
        ca_key: Option<PathBuf>,
    },
    /// Raise the cluster version for good, once every member's daemon supports it
    Finalize {
        /// The newest that the members support where absent
        #[arg(long)]
        to: Option<u32>,
    },
    #[command(flatten)]
    Hold(HoldVerb),
    #[command(flatten)]
    Archive(ArchiveVerb),
    /// Whether a host may be restarted now, for a new package or kernel. Exit code 0: yes; 3: not now
    CanStop {
        node: String,
        /// Until it may, or until --timeout
        #[arg(long)]
        wait: bool,
    },
    /// Make a token with which one host may join
    JoinToken {
        /// How long it is good, as in 10m; 1h where absent
        #[arg(long)]
        ttl: Option<Millis>,
    },
}

#[derive(Debug, Args)]
pub struct Settings {
    /// Where releases may come from, all of it: as in https://releases.example.com/
    #[arg(long, value_delimiter = ',')]
    url_allow: Option<Vec<String>>,
    /// Where `roll VERSION` finds a release: as in https://releases.example.com/{version}/aegis-server
    #[arg(long, value_name = "URL")]
    release_source: Option<String>,
    /// How many members vote at most; an odd number
    #[arg(long)]
    max_voters: Option<usize>,
    /// How many people must approve an update that somebody else made; 0: none
    #[arg(long)]
    approvals: Option<usize>,
    /// After how many identity epochs a snapshot is taken by itself; 0: never
    #[arg(long, value_name = "EPOCHS")]
    snapshot_every: Option<u64>,
}

/// What is to be done on the host of a former member.
fn left(node: &str) {
    note!(
        "{node} is no member any more. Does its host still exist: stop the daemon of {node}, then \
         `aegis-updates node leave` on that host"
    );
    note!(
        "if it ever voted it has the CA's key, too: `aegis-updates cluster rotate-ca` makes that worthless"
    );
}

const CLUSTER: &[Column<Cluster>] = columns![Cluster:
    "cluster" cluster, "version" version, "incarnation" incarnation, "leader" leader, "term" term,
    "voters" voters, "learners" learners, "changing" changing, "CA" replacing_ca,
    "live plans" live_plans, "releases from" settings as origins, "approvals" settings as approvals,
    "asked" asked.node, "its role" asked.role, "supports up to" asked.supports.newest,
    "applied" asked.applied, "quorum heard, ms ago" asked.quorum_ack_age_ms,
    "plaintext" asked.insecure_plaintext,
];
const LEADER: &[Column<Cluster>] = columns![Cluster:
    "leader" leader, "term" term,
];
const MEMBERS: &[Column<Member>] = columns![Member:
    "NODE" node, "MEMBER" member, "ROLE" role, "LEADS" leads, "PEER" peer, "API" api, "ZONE" zone,
    "SUPPORTS" supports as newest,
];

pub async fn run(session: &Session, Verbs::Cluster(verb): Verbs) -> Done {
    let client = &session.client;
    match verb {
        ClusterVerb::Init { .. } | ClusterVerb::Join { .. } | ClusterVerb::Recover { .. } => {
            let what = "this verb is carried out on the host itself";
            return Err(Failure::usage(what));
        }
        ClusterVerb::Show => show(session, CLUSTER).await?,
        ClusterVerb::Leader => show(session, LEADER).await?,
        ClusterVerb::Members => {
            let answer: Members = client.get("/cluster/members").await?;
            output::rows(session.globals.output, &answer, &answer.members, MEMBERS);
            output::note_age(answer.stale_ms);
        }
        ClusterVerb::Transfer { node } => {
            let body = Transfer { to: node };
            client.post::<api::Done>("/cluster/leader", &body).await?;
            note!("{} leads", body.to);
        }
        ClusterVerb::Moved { node, peer } => moved(session, &node, peer).await?,
        ClusterVerb::Promote { node } => {
            change(session, &node, "promote").await?;
            note!("{node} votes");
        }
        ClusterVerb::Demote { node } => {
            confirm::by_name(session, &format!("{node} will not vote any more.")).await?;
            change(session, &node, "demote").await?;
            note!("{node} votes no more");
        }
        ClusterVerb::Replace { old, new } => replace(session, Replace { old, new }).await?,
        ClusterVerb::Remove { node } => {
            confirm::by_name(session, &format!("{node} will not be a member any more.")).await?;
            let path = format!("/cluster/members/{node}");
            client.delete::<api::Done>(&path).await?;
            left(&node);
        }
        ClusterVerb::Set(settings) => set(session, settings).await?,
        ClusterVerb::Hold(verb) => hold::run(session, verb).await?,
        ClusterVerb::Archive(verb) => archive::run(session, verb).await?,
        ClusterVerb::CanStop { node, wait } => return can_stop(session, &node, wait).await,
        ClusterVerb::RotateCa {
            ca_certificate,
            ca_key,
        } => rotate_ca(session, ca_certificate.zip(ca_key)).await?,
        ClusterVerb::Finalize { to } => {
            let what = "The cluster version is raised. There is no way back: daemons that do not \
                        support it will not start any more.";
            confirm::by_name(session, what).await?;
            let version = to.map(crate::base::version::Cluster);
            let body = Finalize { version };
            let raised: Finalized = client.post("/cluster/finalize", &body).await?;
            note!("the cluster is at version {}", raised.version);
        }
        ClusterVerb::JoinToken { ttl } => {
            let ttl = ttl.map(|ttl| ttl.to_string());
            let body = Lasting { ttl };
            let made = client.post("/cluster/join-tokens", &body).await?;
            super::token::print_secret(session, &made);
        }
    }
    Ok(Exit::Reached)
}

async fn show(session: &Session, columns: &[Column<Cluster>]) -> Result<(), Failure> {
    let answer: Cluster = session.client.get("/cluster").await?;
    output::fields(session.globals.output, &answer, &answer, columns);
    output::note_age(answer.stale_ms);
    Ok(())
}

async fn set(session: &Session, settings: Settings) -> Result<(), Failure> {
    let body = Set {
        url_allow: settings.url_allow,
        release_source: settings.release_source,
        max_voters: settings.max_voters,
        approvals: settings.approvals,
        snapshot_every: settings.snapshot_every,
    };
    let path = "/cluster/settings";
    let api::Done { changed } = session.client.post(path, &body).await?;
    let cluster: Cluster = session.client.get("/cluster").await?;
    let Some(now) = cluster.settings else {
        return Ok(());
    };
    if !changed {
        note!("it was so already");
    }
    if body.url_allow.is_some() {
        note!("releases may come from {}", now.url_allow.join(", "));
    }
    if body.max_voters.is_some() {
        note!("at most {} members vote", now.voters_max);
    }
    if body.release_source.is_some()
        && let Some(source) = &now.release_source
    {
        note!("`aegis-updates roll VERSION` takes it from {source}");
    }
    match now.approvals {
        _ if body.approvals.is_none() => {}
        0 => note!("an update needs nobody's approval"),
        1 => note!("an update begins once somebody else than its maker approved it"),
        more => note!("an update begins once {more} others than its maker approved it"),
    }
    match body.snapshot_every {
        None => {}
        Some(0) => note!("snapshots are taken when somebody asks for one"),
        Some(every) => {
            note!("a snapshot is taken at the latest {every} identity epochs after the last")
        }
    }
    Ok(())
}

async fn rotate_ca(session: &Session, own: Option<(PathBuf, PathBuf)>) -> Result<(), Failure> {
    let read = |path: &Path| {
        let text = std::fs::read_to_string(path);
        text.map_err(|error| Failure::usage(format!("{} cannot be read: {error}", path.display())))
    };
    let own = own.map(|(certificate, key)| {
        let (certificate, key) = (read(&certificate)?, read(&key)?);
        Ok::<_, Failure>(OwnCa { certificate, key })
    });
    let body = ReplaceCa {
        ca: own.transpose()?,
    };
    let api::Done { changed } = session.client.post("/cluster/ca", &body).await?;
    match changed {
        true => note!(
            "the cluster's CA is being replaced; it ends by itself when every member has followed"
        ),
        false => note!(
            "the cluster's CA is being replaced already; wait for the end to replace it again"
        ),
    }
    note!("`aegis-updates cluster show` says whom it waits for, until it is over");
    note!("join tokens made before the end stop working; make new ones then");
    Ok(())
}

async fn replace(session: &Session, body: Replace) -> Result<(), Failure> {
    let Replace { old, new } = &body;
    let what = format!("{old} will not be a member any more, and {new} takes its place.");
    confirm::by_name(session, &what).await?;
    let path = "/cluster/replacements";
    session.client.post::<api::Done>(path, &body).await?;
    note!("{new} took the place of {old}");
    left(old);
    Ok(())
}

/// Where a member is looked for from now on by the one that is asked.
async fn moved(session: &Session, node: &str, peer: String) -> Result<(), Failure> {
    let (path, body) = (format!("/cluster/members/{node}/address"), Moved { peer });
    session.client.post::<api::Done>(&path, &body).await?;
    note!("{node} is looked for at {}", body.peer);
    Ok(())
}

async fn change(session: &Session, node: &str, verb: &str) -> Result<(), Failure> {
    let path = format!("/cluster/members/{node}/{verb}");
    session.client.post::<api::Done>(&path, &Nothing {}).await?;
    Ok(())
}

fn origins(settings: &Option<machine::Settings>) -> String {
    output::cell(&settings.as_ref().map(|settings| &settings.url_allow))
}

fn approvals(settings: &Option<machine::Settings>) -> String {
    output::cell(&settings.as_ref().map(|settings| settings.approvals))
}

fn newest(supports: &Option<Supported>) -> String {
    output::cell(&supports.map(|supports| supports.newest))
}
