//! The example command lines that `--help` prints below each command's options.

/// Each example is shown for the command that it starts with.
const EXAMPLES: &[&str] = &[
    "status",
    "status -o json",
    "status --check",
    "context set prod --endpoint https://10.0.0.1:7460 --ca-file ca.pem --token-file me.token",
    "roll 0.3.0 --url https://releases.example.com/0.3.0/aegis-server",
    "roll 0.3.0 --file ./aegis-server --canary 1",
    "roll 0.3.0 --window 'sat,sun 02:00-04:00' --detach --yes",
    "watch",
    "watch p-3 --timeout 10m",
    "explain",
    "rollback",
    "rollback p-3 --reason 'slow queries'",
    "restart",
    "restart --nodes db2",
    "restart --nodes db2 --restore-copy c-3 --accept-loss documents",
    "version",
    "upgrade status",
    "adopt --set-up",
    "adopt",
    "adopt --port 9091 --name db1",
    "doctor",
    "config check",
    "config example > config.toml",
    "serve --config /etc/aegis-updates/config.toml",
    "completions bash > /etc/bash_completion.d/aegis-updates",
    "plan preview 0.3.0 --file ./aegis-server --rehearse",
    "plan create 0.3.0 --url https://releases.example.com/0.3.0/aegis-server",
    "plan execute p-3 --watch",
    "plan approve p-3 --key alice.key --token-file alice.token",
    "plan list --limit 5",
    "plan show p-3",
    "plan pause --reason 'checking error rates'",
    "plan resume",
    "plan cancel",
    "plan continue",
    "plan edit --verify-deadline 10m",
    "node list",
    "node show db2",
    "node logs db2 --lines 100",
    "node arm db1 db2 db3",
    "node drain db2 --for 30m --reason 'kernel update'",
    "node undrain db2",
    "node retry db2",
    "node skip db2 --reason 'host is down'",
    "node label db2 rack=r7",
    "node backup /srv/backup/ --recipient age1YOURPUBLICKEY",
    "node restore db2-20270108T030000Z.tar.age --identity key.txt",
    "node copies db2",
    "node delete-copy db2 c-3",
    "node acknowledge-loss db2 --reason 'secrets entered again'",
    "release list",
    "release keygen release.key",
    "release init ./repository --root-key root.key --key release.key",
    "release add ./repository ./aegis-server --version 0.3.0 --key release.key",
    "release trust 1.root.json --at https://releases.example.com/",
    "release quarantine 0.3.0 --reason 'corrupts indexes'",
    "journal list --plan p-3",
    "journal export > journal.jsonl",
    "journal verify journal.jsonl",
    "cluster init --save-token admin.token",
    "cluster join-token > join.token",
    "cluster join --join-token-file join.token",
    "cluster members",
    "cluster remove db3",
    "cluster set --url-allow https://releases.example.com/",
    "cluster hold --for 2d --reason 'year-end freeze'",
    "cluster can-stop db2 --wait",
    "cluster backup > cluster.backup",
    "cluster restore cluster.backup",
    "token create --role operator --id ci --ttl 90d > ci.token",
    "token revoke ci",
    "scope set eu --nodes db1,db2,db3",
    "scope add-node eu db4",
    "policy discovery 1m",
    "policy sharing off",
    "policy set --window 'sat,sun 02:00-04:00'",
];

/// Returns the examples of the command at `path`. A group shows those of all its commands.
pub(crate) fn for_command(path: &str) -> Vec<&'static str> {
    let prefix = format!("{path} ");
    let belongs = |example: &&str| *example == path || example.starts_with(&prefix);
    EXAMPLES.iter().copied().filter(belongs).collect()
}

/// Returns an example as a shell command. One that saves a token or a backup creates a private file.
pub(super) fn command_line(example: &str) -> String {
    if example.starts_with("token create ") {
        // Repeating this command fails, so `set -C` keeps the shell from emptying the file first.
        format!("(umask 077; set -C; aegis-updates {example})")
    } else if example.contains(" > ") && example.starts_with("cluster ") {
        format!("(umask 077; aegis-updates {example})")
    } else {
        format!("aegis-updates {example}")
    }
}
