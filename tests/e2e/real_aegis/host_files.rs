//! Records a compatibility fixture: the text files of a host on which a released package rolls the
//! real Aegis under PM2. See `docs/internals/released-builds.md` for the tests that load them.

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::one_host::layout::{Layout, Manager};

const SET_UP: &str = r#"
dpkg --force-unsafe-io --no-triggers --purge aegis-updates > /dev/null
dpkg --force-unsafe-io --no-triggers -i released.deb > /dev/null
each_node write_records
for port in $PORTS; do api $port vault/secrets/sample -X PUT --json '{"value": "a sample"}'; done
set_up
api 7001 query --json '{"sql": "CREATE TABLE items (id INT)"}'
api 7001 query --json '{"sql": "INSERT INTO items VALUES (1)"}'
"#;

/// Leaves one node after a finished plan, one in its soak, and one that waits for its update. The
/// exported secrets and the standby's record exist only during a plan.
const ROLL: &str = r#"
plan roll $NEW --file /releases/$NEW "${FAST[@]}" --nodes axonml
FAST=(--soak 10m --drain-grace 0s --ready-settle 0s --detach)
plan roll $NEW --file /releases/$NEW "${FAST[@]}" --nodes dashboard,nexusscribe
within 300 is_soaking || { aegis-updates status; false; }
"#;

/// Selects files by name, so that the archive has no binary, token or private key.
const ARCHIVE: &str = r#"
systemctl stop 'aegis-updates@*'
{
    find /etc/aegis-updates -name '*.toml' -o -name '*.ecosystem'
    find /var/lib/aegis-updates*/{ledger,data-checks} -maxdepth 1 -name '*.json'
    find /var/lib /opt -name .aegis-updates-copy.json
    ls $ECOSYSTEM $AEGIS_HOME/.pm2/dump.pm2
} > found
sort found | cut -c 2- > files
tar -C / --owner=0 --group=0 --numeric-owner -I 'zstd -19' -cvf /var/tmp/host.tar.zst -T /var/tmp/files
"#;

#[test]
#[ignore = "needs a released package and root: cargo xtask fixture COMMIT --host"]
fn record_fixture() {
    let [commit, package] = ["RELEASED_COMMIT", "RELEASED_PACKAGE"]
        .map(|name| std::env::var(name).expect("run `cargo xtask fixture COMMIT --host`"));
    let machine = Layout::boot_with_operator(Manager::Pm2, None);
    machine.host.copy(package.as_ref(), "/var/tmp/released.deb");
    for script in [SET_UP, ROLL, ARCHIVE] {
        machine.run(script);
    }
    let encoded = machine.run("base64 -w 0 host.tar.zst");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("tests/compat/fixtures/{commit}-host.tar.zst"));
    fs::write(&archive, STANDARD.decode(encoded.trim()).unwrap()).unwrap();
    println!("recorded {}", archive.display());
}
