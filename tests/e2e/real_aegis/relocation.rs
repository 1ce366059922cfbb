//! Cuts the power while three nodes move from one shared binary to their own copies.

use super::one_host::layout::{Layout, Manager};
use super::{NEW, OLD};

const FUNCTIONS: &str = r#"
own() { grep -hoP '^install_path = "\K[^"]+' $(grep -rlE "^address = .*:$1" /etc/aegis-updates); }
runs_own() { [ "$(readlink /proc/$(pid_of $1)/exe)" = "$(own $1)" ]; }
check_all() { for port in $PORTS; do runs_own $port; curl -fs localhost:$port/api/v1/kv/keys/k$port | grep -q kept; done; }
acknowledge() { for node in $(aegis-updates status | grep -oP 'acknowledge-loss \K\w+'); do aegis-updates --yes node acknowledge-loss $node; done; status_has ^OK; }
FAST='--soak 1s --drain-grace 0s --ready-settle 0s'
"#;

fn cut_power_during_move(manager: Manager) {
    let layout = Layout::boot(manager, None);
    let run = |script: &str| layout.run(&format!("OLD={OLD} NEW={NEW}{FUNCTIONS}{script}"));
    let reboot = || {
        layout.host.cut_power();
        layout.host.power_on();
    };
    // Freeze the daemons as soon as the first node's binary is swapped.
    run(r#"aegis-updates adopt --set-up --yes > /dev/null
        for port in $PORTS; do curl -fs localhost:$port/api/v1/kv/keys --json "{\"key\":\"k$port\",\"value\":\"kept\"}"; done
        stat -c '%i %a %Z' $SHARED > shared
        daemons=$(systemctl show --value -p MainPID 'aegis-updates@*')
        for port in $PORTS; do paths[port]=$(own $port); exec {file}< ${paths[port]}; files[port]=$file; done
        swapped() { for port in $PORTS; do [ ${paths[port]} -ef /dev/fd/${files[port]} ] || return 0; done; return 1; }
        aegis-updates --yes roll $NEW --file /releases/$NEW $FAST > roll.log 2>&1 &
        until swapped; do kill -0 $! || { cat roll.log; exit 1; }; sleep 0.01; done
        kill -STOP $daemons; echo $port > first
        systemctl disable --quiet aegis-updates@{axonml,dashboard,nexusscribe}"#);
    reboot();
    // Without the daemons, only the manager's saved configuration decides what starts.
    run(
        r#"for port in ${PORTS/$(< first)}; do within 60 serves $OLD $port; runs_own $port; done
        if serves $OLD $(< first); then exit 1; fi
        # An outage of this length is a quorum loss, which rolls the plan back.
        sleep 12
        systemctl enable --quiet --now aegis-updates@{axonml,dashboard,nexusscribe}
        within 120 status_has "$NEW was rolled back" || { aegis-updates status; exit 1; }
        all_serve $OLD; check_all
        # The power cut also stopped the listeners for replicated writes.
        within 30 acknowledge
        aegis-updates --yes roll $NEW --file /releases/$NEW $FAST"#,
    );
    reboot();
    run(r#"all_serve $NEW; check_all; within 60 acknowledge"#);

    // An operator starts a node from the shared path, and then follows the advice.
    run(match manager {
        Manager::Pm2 => {
            "as_aegis 'pm2 delete aegis-axonml && pm2 start /opt/Aegis-DB/ecosystem.config.js --only aegis-axonml && pm2 save' > /dev/null"
        }
        Manager::Systemd => {
            "rm -r /etc/systemd/system/aegis-axonml.service.d; systemctl daemon-reload; systemctl restart aegis-axonml"
        }
    });
    run(
        r#"within 30 status_has 'started from the shared binary' || { aegis-updates status; exit 1; }
        within 30 status_has --allow-drift
        aegis-updates status | tee report
        $(grep -om1 'aegis-updates roll .*--allow-drift.*--nodes axonml' report) --yes $FAST
        all_serve $NEW; check_all; within 30 status_has ^OK
        stat -c '%i %a %Z' $SHARED | diff - shared"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_power_cut_during_move_under_pm2() {
    cut_power_during_move(Manager::Pm2);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_power_cut_during_move_under_systemd() {
    cut_power_during_move(Manager::Systemd);
}
