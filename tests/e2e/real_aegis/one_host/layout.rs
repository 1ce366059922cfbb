//! The deployment that Aegis ships: three nodes on one host, from one binary, with `--node-name`
//! and without `--node-id`. The nodes listen on all addresses, so that the tests can reach them.

use std::fs;
use std::path::Path;

use tokio::task::block_in_place;

use crate::host_setups::host::Host;
use crate::real_aegis::traffic::Client;
use crate::real_aegis::{NEW, OLD, prebuilt_server};
use crate::rounds::data::releases::{build_hook_library, with_hook};

/// Shell definitions for every script. The unit or PM2 process of node N is named `aegis-N`.
const PRELUDE: &str = r#"
SHARED=/opt/Aegis-DB/target/release/aegis-server
declare -A NAMES=([7001]=AxonML [9090]=Dashboard [9091]=NexusScribe)
PORTS='7001 9090 9091'
all_serve() { for port in $PORTS; do within 60 serves "$1" $port; done; }
pid_of() { ss -Hltnp "sport = $1" | grep -oP 'pid=\K\d+' | head -n 1; }
exits_with() { local status=0; "${@:2}" || status=$?; [ $status = $1 ]; }
final_screen() { perl -0pe 's/\r//g; s/\e\[\?7l.*?\e\[\?7h\n//gs; s/\e\[[\d;]*[AJm]//g'; }
in_terminal() { echo "\$ $1"; yes | head -n "$2" | script -qec "stty cols 100; $1" /dev/null | final_screen; return "${PIPESTATUS[2]}"; }
"#;

const ARGUMENTS: &str = r#"
# `adopt` takes the address for the load balancer's checks from the default route.
ip route add default via 10.91.0.254
for name in "${NAMES[@]}"; do install -d -o aegis /opt/$name; done
arguments() {
    peers=$(printf '127.0.0.1:%s\n' $PORTS | grep -v $1 | paste -sd,)
    echo --host 0.0.0.0 --port $1 --node-name ${NAMES[$1]} --peers $peers $([ $1 = $in_memory ] || echo --data-dir /opt/${NAMES[$1]}/data)
}
"#;

const SYSTEMD: &str = r#"
for port in $PORTS; do
    name=${NAMES[$port]}
    unit aegis-${name,,} User=aegis Restart=always RestartSec=5 WorkingDirectory=/opt/$name 'Environment=RUST_LOG=info LD_PRELOAD=/opt/aegis/hook.so' \
        StandardOutput=append:/opt/$name/log "ExecStart=$SHARED $(arguments $port)" '[Install]' WantedBy=multi-user.target
    systemctl enable --quiet aegis-${name,,}
done
"#;

/// PM2 runs in a unit like the one that `pm2 startup` writes.
const PM2: &str = r#"
unit pm2-aegis Type=forking User=aegis Environment=PM2_HOME=$AEGIS_HOME/.pm2 PIDFile=$AEGIS_HOME/.pm2/pm2.pid \
    'ExecStart=/usr/local/bin/pm2 resurrect' 'ExecStop=/usr/local/bin/pm2 kill' '[Install]' WantedBy=multi-user.target
systemctl enable --quiet pm2-aegis
for port in $PORTS; do
    name=${NAMES[$port]}
    echo "{name: 'aegis-${name,,}', script: '$SHARED', args: '$(arguments $port)', cwd: '/opt/$name', out_file: '/opt/$name/log'," \
        "merge_logs: true, env: {RUST_LOG: 'info', LD_PRELOAD: '/opt/aegis/hook.so'}, max_restarts: 10, restart_delay: 2000},"
done | sed -e '1i module.exports = {apps: [' -e '$a ]};' > /opt/Aegis-DB/ecosystem.config.js
as_aegis 'pm2 start /opt/Aegis-DB/ecosystem.config.js && pm2 save' > /dev/null
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manager {
    Systemd,
    Pm2,
}

/// A host on which the three nodes run `OLD` and start at boot. The package is installed, nothing
/// is adopted, and both versions are in `/releases`.
pub struct Layout {
    pub host: Host,
}

impl Layout {
    /// The node on port `in_memory` has no `--data-dir`.
    pub fn boot(manager: Manager, in_memory: Option<u16>) -> Self {
        let layout = Self::install(Host::boot(), manager);
        let in_memory = in_memory.unwrap_or_default();
        layout.start_nodes(manager, &format!("in_memory={in_memory}{ARGUMENTS}"));
        layout
    }

    /// Installs the servers and the process manager, and starts nothing.
    pub fn install(host: Host, manager: Manager) -> Self {
        let shared = "/opt/Aegis-DB/target/release/aegis-server";
        host.copy(&prebuilt_server(OLD).path, shared);
        host.copy(&prebuilt_server(NEW).path, &format!("/releases/{NEW}"));
        host.copy(&prebuilt_server(OLD).path, &format!("/releases/{OLD}"));
        // This library lets a test make a bad release from the real server.
        let directory = tempfile::tempdir().unwrap();
        host.copy(&build_hook_library(directory.path()), "/opt/aegis/hook.so");
        if manager == Manager::Pm2 {
            host.install_pm2();
        }
        Self::on(host)
    }

    /// Runs `preparation`, and starts a node on each of `PORTS` with what `arguments PORT` prints.
    pub fn start_nodes(&self, manager: Manager, preparation: &str) {
        let start = match manager {
            Manager::Systemd => SYSTEMD,
            Manager::Pm2 => PM2,
        };
        self.run(&format!("{preparation}{start}all_serve {OLD}"));
    }

    /// Like `boot`, with the functions of `tests/lab/{operator,advice}.sh`.
    pub fn boot_with_operator(manager: Manager, in_memory: Option<u16>) -> Self {
        let layout = Self::boot(manager, in_memory);
        layout.load_operator();
        layout
    }

    pub fn load_operator(&self) {
        self.run(&format!("echo OLD={OLD} NEW={NEW} >> /opt/layout.sh"));
        self.load("operator.sh");
        self.load("advice.sh");
    }

    /// Makes the functions of a file in `tests/lab` available to later scripts.
    pub fn load(&self, name: &str) {
        self.copy_lab_file(name);
        self.run(&format!("echo . /opt/{name} >> /opt/layout.sh"));
    }

    /// Copies a file from `tests/lab` to `/opt`.
    pub fn copy_lab_file(&self, name: &str) {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab");
        self.host
            .copy(&directory.join(name), &format!("/opt/{name}"));
    }

    /// Stores `NEW` as `/releases/NAME`, with shell code that runs at each of its starts.
    pub fn add_release(&self, name: &str, hook: &str) {
        let binary = fs::read(prebuilt_server(NEW).path).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, with_hook(&binary, hook)).unwrap();
        self.host.copy(file.path(), &format!("/releases/{name}"));
    }

    pub fn reboot(&self) {
        self.run("shut_down");
        self.host.cut_power();
        self.host.power_on();
    }

    /// Installs only the shell definitions.
    pub fn on(host: Host) -> Self {
        host.run(&format!("cat > /opt/layout.sh << 'END'{PRELUDE}END"));
        Self { host }
    }

    /// Like `Host::run`. `in_terminal COMMAND N` runs a command in a terminal and confirms N prompts.
    pub fn run(&self, script: &str) -> String {
        block_in_place(|| self.host.run(&format!(". /opt/layout.sh; {script}")))
    }
}

/// Returns a client for each node, in the order of their ports.
pub(in crate::real_aegis) fn clients() -> [Client; 3] {
    [7001, 9090, 9091].map(|port| Client::new(format!("10.91.0.1:{port}")))
}
