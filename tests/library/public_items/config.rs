//! The released items of `config`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;

use aegis_updates::cli::{ConfigVerb, Exit};
use aegis_updates::config::database::{
    Adapter, Capacity, Commands, Condition, Counter, Endpoint, Http, Listing, Manager,
    MemberPointers, MinFollowers, RejoinEvidence, RestartGuard, StopSignal,
};
use aegis_updates::config::load::Error;
use aegis_updates::config::*;

use super::*;

const _: [&str; 2] = [DEFAULT_PATH, example::EXAMPLE];

fields! {
    Config {
        node: Node, cluster: Cluster, listen: Listen, tls: Option<Tls>, raft: Raft, timeouts: Timeouts,
        database: Database, origins: _, checks: _, hooks: _, notify: _, log: Log,
    }
    Node { name: _, zone: Option<String>, joins_watched: bool, data_dir: PathBuf, control_socket: PathBuf }
    Cluster {
        name: String, quorum_loss_grace: _, url_allow: Vec<String>, release_source: Option<String>, max_voters: usize,
    }
    Listen {
        api: SocketAddr, members: SocketAddr, probes: SocketAddr, agent_check: SocketAddr,
        members_advertised: Option<String>, api_advertised: Option<String>, page_names: Vec<String>,
        insecure_plaintext: bool,
    }
    Tls { certificate: PathBuf, key: PathBuf }
    Raft { profile: Profile, heartbeat: Option<_>, election_min: Option<_>, election_max: Option<_> }
    Timeouts { read: _, write: _ }
    Log { filter: String, format: LogFormat }
    database::Database {
        adapter: Adapter, address: String, address_advertised: Option<String>, manager: Option<Manager>,
        unit: Option<String>, pm2_home: Option<PathBuf>, commands: Option<Commands>, node_id: Option<String>,
        install_path: PathBuf, release_link: Option<PathBuf>, arguments: Vec<String>,
        environment: BTreeMap<String, String>, environment_file: Option<PathBuf>, working_dir: Option<PathBuf>,
        data_dir: Option<PathBuf>, user: Option<String>, open_files: Option<u64>, log: PathBuf,
        credentials_file: Option<PathBuf>, ca_file: Option<PathBuf>, tls_name: Option<String>, timeout: _,
        rejoin_evidence: RejoinEvidence, http: Option<Http>, stop_signal: Option<StopSignal>,
        carry_secrets: Option<bool>, inventory: BTreeMap<String, Counter>, shared_path: Option<PathBuf>,
        ecosystem_file: Option<PathBuf>, clients_wait: Option<bool>, ignore_statements: bool,
        ecosystem_env: Option<String>, export_at_shutdown: Option<bool>,
    }
    Commands { start: Vec<String>, status: Vec<String> }
    Http {
        health: Endpoint, version_pointer: String, drain: Option<Endpoint>, undrain: Option<Endpoint>,
        flush: Option<Endpoint>, safe_to_stop: Option<Endpoint>, delegate: Option<Endpoint>, backup: Option<Endpoint>,
        probe_arguments: Vec<String>, version: Option<Endpoint>, caught_up: Option<Endpoint>, leader: Option<Endpoint>,
        transfer_leadership: Option<Endpoint>, member_id_pointer: Option<String>, client_certificate: Option<PathBuf>,
        inventory: BTreeMap<String, Counter>, transfer_optional: bool, follow_leader: Option<Endpoint>,
        save_role: Option<Endpoint>, cluster_id_pointer: Option<String>, learner_pointer: Option<String>,
        members: Option<Endpoint>, member_pointers: Option<MemberPointers>, min_version: Option<Endpoint>,
        min_version_pointer: String, alarm: Option<Endpoint>, alarm_pointer: String, environment_file: Option<PathBuf>,
        abort_transfer: Option<Endpoint>, promotable: Option<Endpoint>, hand_back: bool,
        restart_guard: Option<RestartGuard>, min_followers: Option<MinFollowers>,
        unsupported: BTreeMap<String, Endpoint>, capacity: Option<Capacity>,
    }
    Capacity { limit_pointer: String, used_pointer: String }
    RestartGuard {
        empty: Endpoint, offset_pointer: String, promote_advice: String, follow_advice: String, rejoin_advice: String,
    }
    MinFollowers { required: Endpoint, required_pointer: String, current_pointer: String }
    MemberPointers { list: String, id: String, address: String, name: Option<String>, learner: Option<String> }
    Endpoint {
        url: String, method: String, statuses: Vec<u16>, body: Option<String>, condition: Option<Condition>,
        command: Vec<String>,
    }
    Condition {
        pointer: String, equals: Option<serde_json::Value>, equals_pointer: Option<String>, at_most: Option<u64>,
        at_least: Option<u64>, if_missing: Option<bool>,
    }
    Counter {
        url: String, pointer: String, files: Vec<String>, item_url: Option<String>, item_pointer: Option<String>,
        listing: Option<Listing>,
    }
    Listing { url: String, body: Option<_>, records: BTreeMap<String, Vec<String>>, page_by: Option<String> }
}
exact_fields! {
    check::Problem { key: &'static str, why: String }
    environment::Problem { line: usize, why: String }
}
variants! {
    Profile { Lan, Wan }
    LogFormat { Auto, Text, Json }
    Adapter { Aegis, Http }
    Manager { Own, Systemd, Pm2, Command }
    RejoinEvidence { Peers, Own }
    StopSignal { Terminate, Interrupt, Quit }
}
exact_variants! {
    Error {
        Unreadable { path: PathBuf, why: String }, Malformed { source: String, why: String },
        UnknownKey { source: String, key: String, nearest: Option<String> },
        NotATable { variable: String, key: String },
    }
}
traits! {
    [Debug + Clone + Eq + Serialize + DeserializeOwned] for Config, Node, Tls, Database, Commands, Http, Endpoint;
    [Debug + Clone + Eq + Serialize + DeserializeOwned] for Condition, Counter, MemberPointers;
    [Debug + Clone + Eq + Serialize + DeserializeOwned] for Capacity, Listing, MinFollowers, RestartGuard;
    [Debug + Clone + Eq + Serialize + DeserializeOwned + Default] for Cluster, Listen, Raft, Timeouts, Log, Tls;
    [Debug + Copy + Eq + Serialize + DeserializeOwned] for Manager;
    [Debug + Copy + Eq + Serialize + DeserializeOwned + Default] for Profile, LogFormat, Adapter, RejoinEvidence,
        StopSignal;
    [Debug + Clone + Eq + Display] for Problem;
    [Debug + Clone + Eq] for environment::Problem;
    [StdError + Clone + Eq] for Error;
}

fn functions(path: &Path) {
    let _: Result<Config, Error> = load::load(path, std::env::vars());
    let _: Result<Config, Error> = load::parse("text", "source", std::env::vars());
    let _: fn(&Config) -> Vec<Problem> = check::check;
    let _: fn(&str) -> bool = check::host_is_local;
    let _: fn(&ConfigVerb, fn(&Config) -> Vec<String>) -> Exit = command::run;
    let _: fn(&Config) = command::note_loopback;
    let _: fn(&str) -> Result<Vec<(String, String)>, environment::Problem> = environment::parse;
    let _: fn(&[String], &[&str]) -> Option<String> = database::argument;
    let _: fn(Config) -> Config = compat::fill_defaults;
    let _: fn(&Config) -> Option<String> = compat::inferred_database_address;
    let _: fn(&mut Config) = Config::hide_secrets;
    let _: fn(&Raft) -> (_, _, _) = Raft::timing;
    let _: fn(&Listen) -> String = Listen::members_address;
    let _: fn(&Listen, bool) -> String = Listen::api_address;
    let _: fn(&Database) -> &str = Database::told_address;
    let _: fn(&Database) -> _ = Database::install;
    let _: fn(&Database) -> Option<PathBuf> = Database::data;
    let _: fn(&Database) -> PathBuf = Database::works_in;
    let _: fn(&mut Database) = Database::hide_secrets;
}

/// The types of these sections have no released path, but their fields are reachable.
fn sections(config: &Config) {
    let Config {
        origins,
        checks,
        hooks,
        notify,
        ..
    } = config;
    let _: &Option<String> = &origins.proxy;
    let _: [&Option<PathBuf>; 3] = [&origins.ca_file, &origins.headers_file, &origins.rebuilt];
    let _: [&Vec<PathBuf>; 2] = [&origins.builders, &origins.tee_verifiers];
    let _: [Option<NonZeroUsize>; 2] = [origins.builders_needed, origins.releases_kept];
    let _: (bool, Option<bool>, Option<_>) =
        (origins.allow_unsigned, origins.shares, origins.look_every);
    let _: [&Option<PathBuf>; 4] = [
        &notify.url_file,
        &notify.secret_file,
        &notify.slack_url_file,
        &notify.alertmanager_url_file,
    ];
    let _: [&Vec<String>; 6] = [
        &hooks.stop,
        &hooks.after_start,
        &hooks.after_drain,
        &hooks.after_undrain,
        &hooks.restore,
        &notify.command,
    ];
    for hook in hooks.named.values() {
        let _: [&Vec<String>; 2] = [&hook.before, &hook.after];
    }
    for check in checks.values() {
        let _: [&Option<String>; 2] = [&check.prometheus, &check.query];
        let _: [&Option<PathBuf>; 2] = [&check.headers_file, &check.ca_file];
        let _: (Option<f64>, Option<f64>, &Vec<String>) = (check.most, check.least, &check.command);
    }
}
