//! One test host with its own root directory and systemd (`tests/lab/lab.sh`), and the Debian
//! package installed. Its address is 10.91.0.1.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use aegis_updates_testbed::support::release::reference_node;
use tempfile::TempDir;

/// Shell functions that every script on the host can use.
const PRELUDE: &str = r#"
set -eu
exec 2>&1
cd /var/tmp
AEGIS_HOME=~aegis
export REFERENCE_JOIN_MS=300 REFERENCE_HEARTBEAT_MS=300
ARGS='--port 9090 --data-dir /var/lib/aegis --node-id db1'
within() { local end=$((SECONDS + $1)); shift; until "$@" > /dev/null 2>&1; do ((SECONDS < end)) || { "$@"; return 1; }; sleep 0.3; done; }
serves() { curl -fsm 2 "localhost:${2:-9090}/health" | grep -q "$1"; }
status_has() { aegis-updates status | tr -s ' \n' ' ' | grep -e "$1"; }
unit() { printf '%s\n' '[Service]' StateDirectory=aegis "${@:2}" > "/etc/systemd/system/$1.service"; systemctl daemon-reload; systemctl start "$1"; }
as_aegis() { runuser -u aegis -- env -i HOME=$AEGIS_HOME PATH=/usr/local/bin:/usr/bin:/bin sh -c "cd; $1" < /dev/null; }
form() {
    within 20 serves 1.0.0
    aegis-updates adopt
    aegis-updates cluster init > admin.token
    systemctl enable --now aegis-updates
    within 20 aegis-updates node arm db1
    within 20 status_has ^OK
}
roll() { aegis-updates --yes roll "$1" --file "/releases/$1" --allow-downtime --soak 1s --drain-grace 0s --ready-settle 0s "${@:2}"; }
"#;

pub struct Host(TempDir);

impl Host {
    /// Boots the host. It has a user `aegis`, the test database's releases 1.0.0, 1.1.0 and the
    /// crashing 1.6.6 in `/releases`, and 1.0.0 at `/opt/aegis/aegis-server`.
    pub fn boot() -> Self {
        let host = Self(TempDir::new().unwrap());
        assert!(
            host.lab("lab_up")
                .stdout(Stdio::null())
                .status()
                .unwrap()
                .success()
        );
        let package = std::env::var("PACKAGE").expect("run this with `cargo xtask lab setups`");
        host.copy(package.as_ref(), "/var/tmp/package.deb");
        host.copy(&reference_node(), "/var/tmp/reference-node");
        host.run(
            "dpkg --force-unsafe-io --no-triggers -i package.deb > /dev/null
            useradd --create-home aegis
            install -d -o aegis /var/lib/aegis /releases
            for version in 1.0.0 1.1.0; do ./reference-node mint --version $version --out /releases/$version; done
            ./reference-node mint --version 1.6.6 --fault crash-at-start --out /releases/1.6.6
            install -D /releases/1.0.0 /opt/aegis/aegis-server",
        );
        host
    }

    /// Installs PM2 where every user can run it.
    pub fn install_pm2(&self) {
        let program = std::env::var("TESTED_PM2").expect("`cargo xtask setup` installs PM2");
        let modules = Path::new(&program).ancestors().nth(2).unwrap().display();
        self.run(&format!(
            "cp -r {modules} /usr/local/lib/ && chmod -R a+rX /usr/local/lib/node_modules
            ln -sf /usr/local/lib/node_modules/pm2/bin/pm2 /usr/local/bin/pm2"
        ));
    }

    pub fn copy(&self, from: &Path, to: &str) {
        let mut command = self.lab(&format!("on 1 install -D /dev/stdin {to}"));
        assert!(
            command
                .stdin(File::open(from).unwrap())
                .status()
                .unwrap()
                .success()
        );
    }

    /// Runs a Bash script on the host and returns its output. Panics if a command fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let mut command = self.lab(r#"on 1 bash -c "$0""#);
        let Output { status, stdout, .. } =
            command.arg(format!("{PRELUDE}{script}")).output().unwrap();
        let output = String::from_utf8_lossy(&stdout).into_owned();
        println!("$ {script}\n{output}");
        assert!(status.success(), "the script failed with {status}");
        output
    }

    fn lab(&self, command: &str) -> Command {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!(". ./lab.sh; {command}")]);
        bash.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab"));
        bash.env("LAB", self.0.path().join("lab")).env("HOSTS", "1");
        bash
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.lab("lab_down").status();
    }
}
