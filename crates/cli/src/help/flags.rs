//! Decides which flags the help lists for each command. The parser still accepts the others.

use clap::Arg;

/// Commands that work on local files and never contact a daemon's API. A group includes its commands.
const LOCAL: &[&str] = &[
    "adopt",
    "cluster init",
    "cluster join",
    "cluster recover",
    "completions",
    "config",
    "context",
    "doctor",
    "node backup",
    "node leave",
    "release add",
    "release archive export",
    "release attest",
    "release certify",
    "release init",
    "release keygen",
    "release publish",
    "release remove",
    "release renew",
    "release revoke",
    "release rotate",
    "release rotate-root",
    "release supersede",
    "serve",
];

/// Commands that change nothing in the cluster, and so record no reason.
const READ_ONLY: &[&str] = &[
    "admin sign",
    "cache follow",
    "cache get",
    "cache valid",
    "cluster can-stop",
    "cluster members",
    "cluster show",
    "epoch show",
    "explain",
    "journal export",
    "journal follow",
    "journal list",
    "journal verify",
    "node copies",
    "node list",
    "node logs",
    "node show",
    "plan diff",
    "plan list",
    "plan preview",
    "plan show",
    "policy evaluate",
    "policy get",
    "release list",
    "release show",
    "release verify",
    "scope list",
    "scope partitions",
    "scope show",
    "snapshot list",
    "snapshot status",
    "status",
    "token list",
    "token whoami",
    "upgrade",
    "version",
    "watch",
];

/// Commands that can ask for confirmation.
const CONFIRMING: &[&str] = &[
    "admin sign",
    "adopt",
    "cluster demote",
    "cluster recover",
    "cluster remove",
    "cluster replace",
    "cluster restore",
    "node delete-copy",
    "node drain",
    "node leave",
    "node mark-down",
    "node mark-up",
    "node release-slot",
    "node restore",
    "node skip",
    "plan approve",
    "plan cancel",
    "plan continue",
    "release trust",
    "restart",
    "roll",
    "rollback",
    "token revoke",
    "token rotate",
];

/// The flags that affect `node drain`. The command accepts the other strategy flags too, but they
/// have no effect, because a drain restarts nothing.
const DRAIN_FLAGS: &[&str] = &[
    "for",
    "wait",
    "accept-loss",
    "allow-downtime",
    "min-available",
    "drain-grace",
    "drain-timeout",
    "ready-settle",
];

/// Returns whether the argument affects the command at `path`, such as `node drain`.
pub(crate) fn applies(path: &str, arg: &Arg) -> bool {
    let is_listed_in = |paths: &[&str]| {
        // An entry matches whole words only, so `config` covers `config check`.
        let mut rests = paths.iter().filter_map(|entry| path.strip_prefix(entry));
        rests.any(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    // Positional arguments always apply.
    let Some(flag) = arg.get_long() else {
        return true;
    };
    // So do a command's own flags, except on `node drain`.
    if !arg.is_global_set() {
        return path != "node drain" || DRAIN_FLAGS.contains(&flag);
    }
    // The rest are global flags.
    match flag {
        "help" => true,
        "yes" => is_listed_in(CONFIRMING),
        "output" => path != "serve",
        "endpoint" | "token-file" | "ca-file" if path == "context set" => true,
        "timeout" if path == "node backup" => true,
        "endpoint" | "context" | "ca-file" if path == "node restore" => false,
        "reason" if path == "release revoke" => true,
        "reason" | "idempotency-key" => !is_listed_in(LOCAL) && !is_listed_in(READ_ONLY),
        _ => !is_listed_in(LOCAL),
    }
}

/// Returns every command path in the tables above.
#[cfg(test)]
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    [LOCAL, READ_ONLY, CONFIRMING].concat().into_iter()
}
