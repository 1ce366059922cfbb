//! Test hosts, each with its own root directory and systemd (`tests/lab/lab.sh`), and the Debian
//! package installed. Host N is named dbN and has the address 10.91.0.N.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use aegis_updates_testbed::support::release::reference_node;
use tempfile::TempDir;

/// Shell functions that every script on the host can use.
const PRELUDE: &str = r#"
set -eu
exec 2>&1
cd /var/tmp
AEGIS_HOME=~aegis
export REFERENCE_JOIN_MS=300 REFERENCE_HEARTBEAT_MS=300
ARGS="--port 9090 --data-dir /var/lib/aegis --node-id $HOSTNAME"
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
agent_check() { [ "$(cat < /dev/tcp/$(hostname -I | cut -d' ' -f1)/7463)" = "up $1" ]; }
roll() { aegis-updates --yes roll "$1" --file "/releases/$1" --allow-downtime --soak 1s --drain-grace 0s --ready-settle 0s "${@:2}"; }
"#;

/// The hosts of one test. Dropping it shuts them down.
struct Lab {
    directory: TempDir,
    size: usize,
}

pub struct Host {
    lab: Arc<Lab>,
    pub number: usize,
}

impl Host {
    /// Boots one host. It has a user `aegis`, the test database's releases 1.0.0, 1.1.0 and the
    /// crashing 1.6.6 in `/releases`, and 1.0.0 at `/opt/aegis/aegis-server`.
    pub fn boot() -> Self {
        Self::boot_several(1).remove(0)
    }

    pub fn boot_several(size: usize) -> Vec<Self> {
        let directory = TempDir::new().unwrap();
        let lab = Arc::new(Lab { directory, size });
        lab.run("lab_up");
        let hosts = (1..=size).map(|number| Self {
            lab: lab.clone(),
            number,
        });
        hosts.inspect(Self::install).collect()
    }

    /// Boots `size` hosts whose databases run under systemd, and forms a cluster of them.
    pub fn cluster(size: usize) -> Vec<Self> {
        let hosts = Self::boot_several(size);
        for host in &hosts {
            let peers = (1..=size).filter(|peer| *peer != host.number);
            let peers: Vec<String> = peers.map(|peer| format!("10.91.0.{peer}:9090")).collect();
            host.run(&format!(
                r#"unit aegis Restart=always "ExecStart=/opt/aegis/aegis-server $ARGS --host 0.0.0.0 --peers {}" '[Install]' WantedBy=multi-user.target
                systemctl enable --quiet aegis"#,
                peers.join(",")
            ));
        }
        hosts[0].run("form > /dev/null");
        for host in &hosts[1..] {
            host.run("within 20 serves 1.0.0; aegis-updates adopt > /dev/null 2>&1");
            host.join(&hosts[0]);
        }
        hosts[0].run(&format!("within 30 status_has '^OK {size} nodes'"));
        hosts
    }

    pub fn join(&self, member: &Self) {
        let token = member.run("aegis-updates cluster join-token 2> /dev/null");
        self.run(&format!(
            "umask 077; echo {} > join.token; aegis-updates cluster join --join-token-file join.token > /dev/null 2>&1
            systemctl enable --quiet --now aegis-updates; within 20 aegis-updates node arm $HOSTNAME",
            token.trim()
        ));
    }

    pub fn cut_power(&self) {
        self.lab.run(&format!("lab_cut {}", self.number));
    }

    pub fn power_on(&self) {
        self.lab
            .run(&format!("lab_boot {0}; lab_wait {0}", self.number));
    }

    /// Moves the host to a disk on which `cut_power` loses every write that was not synced.
    pub fn reboot_on_own_disk(&self) {
        self.cut_power();
        self.lab.run(&format!("lab_disk {}", self.number));
        self.power_on();
    }

    /// Saves the host's own disk. The power must be off.
    pub fn save_disk(&self) {
        self.lab.run(&format!("lab_save {}", self.number));
    }

    /// Returns the disk to its saved state. The power must be off.
    pub fn restore_disk(&self) {
        self.lab.run(&format!("lab_restore {}", self.number));
    }

    fn install(&self) {
        let package = std::env::var("PACKAGE").expect("run this with `cargo xtask lab setups`");
        self.copy(package.as_ref(), "/var/tmp/package.deb");
        self.copy(&reference_node(), "/var/tmp/reference-node");
        self.run(
            "dpkg --force-unsafe-io --no-triggers -i package.deb > /dev/null
            useradd --create-home aegis
            install -d -o aegis /var/lib/aegis /releases
            for version in 1.0.0 1.1.0; do ./reference-node mint --version $version --out /releases/$version; done
            ./reference-node mint --version 1.6.6 --fault crash-at-start --out /releases/1.6.6
            install -D /releases/1.0.0 /opt/aegis/aegis-server",
        );
    }

    /// Installs PM2 where every user can run it.
    pub fn install_pm2(&self) {
        let program = std::env::var("TESTED_PM2").expect("`cargo xtask test --real` installs PM2");
        let modules = Path::new(&program).ancestors().nth(2).unwrap().display();
        self.run(&format!(
            "cp -r {modules} /usr/local/lib/ && chmod -R a+rX /usr/local/lib/node_modules
            ln -sf /usr/local/lib/node_modules/pm2/bin/pm2 /usr/local/bin/pm2"
        ));
    }

    pub fn copy(&self, from: &Path, to: &str) {
        let mut command = self
            .lab
            .command(&format!("on {} install -D /dev/stdin {to}", self.number));
        assert!(
            command
                .stdin(File::open(from).unwrap())
                .status()
                .unwrap()
                .success()
        );
    }

    /// Returns the ID of the host's first process, as this process sees it.
    pub fn init_process(&self) -> i32 {
        let output = self
            .lab
            .command(&format!("init_of {}", self.number))
            .output();
        String::from_utf8_lossy(&output.unwrap().stdout)
            .trim()
            .parse()
            .unwrap()
    }

    /// Returns a command that runs a program on the host, with the arguments that the caller adds.
    pub fn program(&self, name: &str) -> Command {
        let mut command = self
            .lab
            .command(&format!(r#"on {} "$0" "$@""#, self.number));
        command.arg(name).stdin(Stdio::null());
        command
    }

    /// Runs a Bash script on the host and returns its output. Panics if a command fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let mut command = self
            .lab
            .command(&format!(r#"on {} bash -c "$0""#, self.number));
        let Output { status, stdout, .. } =
            command.arg(format!("{PRELUDE}{script}")).output().unwrap();
        let output = String::from_utf8_lossy(&stdout).into_owned();
        println!("db{}$ {script}\n{output}", self.number);
        assert!(status.success(), "the script failed with {status}");
        output
    }
}

impl Lab {
    fn command(&self, command: &str) -> Command {
        let hosts: Vec<String> = (1..=self.size).map(|number| number.to_string()).collect();
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!(". ./lab.sh; {command}")]);
        bash.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab"));
        bash.env("LAB", self.directory.path().join("lab"));
        bash.env("HOSTS", hosts.join(" "));
        bash
    }

    fn run(&self, command: &str) {
        let status = self.command(command).stdout(Stdio::null()).status();
        assert!(status.unwrap().success(), "`{command}` failed");
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let _ = self.command("lab_down").status();
    }
}
