//! The cases in which a shared file must not be replaced, and leaving. `rounds::habits` covers the
//! ordinary ones.

use super::host::Host;

/// Nodes `a` and `b` run the test database from a directory that their user owns.
const TWO_NODES: &str = r#"SHARED=/opt/aegis/aegis-server; chown -R aegis: /opt/aegis
    node() { unit $1 User=aegis Restart=always "ExecStart=$SHARED --port $2 --data-dir /var/lib/aegis/$1 --node-id $1"; within 20 serves healthy $2; }
    holds() { cmp $SHARED /releases/$1; }
    follow_advice() { eval "$(status_has "$1" | grep -o 'install -T [^`]*')"; within 20 status_has ^OK; }
    node a 9090; node b 9091; aegis-updates --yes adopt --set-up > /dev/null"#;

fn run(script: &str) {
    Host::boot().run(&format!("{TWO_NODES}\n{script}"));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn file_goes_back_unless_another_database_has_run_it() {
    run(
        r#"if roll 1.6.6 --skip-rehearsal; then exit 1; fi; holds 1.0.0
        roll 1.1.0 --nodes a; holds 1.1.0; [ "$(stat -c %U $SHARED)" = aegis ]
        systemctl restart b; within 20 serves 1.0.0 9091
        aegis-updates --yes rollback; holds 1.0.0
        node other 9092; aegis-updates plan preview 1.1.0 2>&1 | tr -s ' \n' ' ' | grep 'on port 9092'
        roll 1.1.0 --nodes a; systemctl restart other; within 20 serves 1.1.0 9092
        aegis-updates --yes rollback; within 20 status_has 'is not a node'; holds 1.1.0
        systemctl stop other; follow_advice 'is not a node'; holds 1.0.0"#,
    );
}

/// When the second node is stopped, the shared file holds the release, and its wrapper has no mount yet.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn looping_wrapper_does_not_restart_the_shared_file() {
    Host::boot().run(
        r#"printf '%s\n' '#!/bin/bash' 'while true; do echo $$ >> /var/tmp/starts.$1
            /opt/aegis/aegis-server --port $2 --data-dir /var/lib/aegis/$1 --node-id $1; done' | install /dev/stdin /opt/aegis/run.sh
        unit a Restart=always 'ExecStart=/opt/aegis/run.sh a 9090'
        unit b Restart=always 'ExecStart=/opt/aegis/run.sh b 9091' ExecStop=/bin/true
        within 20 serves healthy 9090; within 20 serves healthy 9091
        aegis-updates --yes adopt --set-up > /dev/null
        roll 1.1.0; serves 1.1.0 9090; serves 1.1.0 9091
        for node in a b; do [ "$(grep -cx "$(head -1 starts.$node)" starts.$node)" = 1 ]; done"#,
    );
}

/// With its own `stop_signal`, the daemon sends the signal, so systemd has no stop job that ends the wrapper.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn looping_wrapper_stays_paused_after_the_stop_timeout() {
    Host::boot().run(
        r#"printf '%s\n' '#!/bin/bash' 'while true; do echo $$ >> /var/tmp/starts.$1
            /opt/aegis/aegis-server --port $2 --data-dir /var/lib/aegis/$1 --node-id $1; done' | install /dev/stdin /opt/aegis/run.sh
        unit a Restart=always 'ExecStart=/opt/aegis/run.sh a 9090'; unit b Restart=always 'ExecStart=/opt/aegis/run.sh b 9091'
        within 20 serves healthy 9090; within 20 serves healthy 9091
        aegis-updates --yes adopt --set-up > /dev/null
        sed -i '/^\[database\]/a stop_signal = "SIGINT"' /etc/aegis-updates/b.toml
        systemctl restart aegis-updates@b; within 20 status_has ^OK
        curl -fsS localhost:9091/fault -H 'Content-Type: application/json' -d '{"fault": "slow-stop=8000"}'
        wrapper=$(head -1 starts.b)
        if roll 1.1.0 --nodes b --stop-timeout 1s --timeout 30s; then exit 1; fi
        has_exited() { ! grep -qa aegis-server /proc/$1/cmdline; }
        for child in $(pgrep -P $wrapper); do within 20 has_exited $child; done
        aegis-updates --yes rollback || true
        within 30 serves 1.0.0 9091
        [ "$(grep -cx $wrapper starts.b)" = 1 ]; [ ! -e /proc/$wrapper ]"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn looping_wrapper_fails_a_crashing_release_before_the_start_timeout() {
    Host::boot().run(
        r#"unit aegis Restart=always "ExecStart=/bin/sh -c 'while :; do /opt/aegis/aegis-server $ARGS; sleep 1; done'"; form
        if roll 1.6.6 --skip-rehearsal --start-timeout 5m --timeout 80s > said 2>&1; then exit 1; fi
        cat said; within 20 serves 1.0.0"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn files_of_a_package_and_of_the_operator_are_kept() {
    run(r"echo $SHARED >> /var/lib/dpkg/info/aegis-updates.list
        roll 1.1.0; within 20 status_has 'belongs to a package'; holds 1.0.0
        follow_advice 'belongs to a package'
        sed -i '$d' /var/lib/dpkg/info/aegis-updates.list; install /releases/1.0.0 $SHARED
        within 20 status_has 'no node runs'; holds 1.0.0
        follow_advice 'no node runs'; holds 1.1.0");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn copy_that_the_unit_cannot_execute_is_refused_before_any_change() {
    run(r#"before=$(systemctl show a b -p MainPID,DropInPaths)
        mount --bind -o noexec /opt/aegis-updates /opt/aegis-updates
        if roll 1.1.0 > said 2>&1; then exit 1; fi
        tr -s ' \n' ' ' < said | grep 'let the unit execute it'
        [ "$(systemctl show a b -p MainPID,DropInPaths)" = "$before" ]
        mount -o remount,bind,exec /opt/aegis-updates; roll 1.1.0"#);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn leaving_removes_the_mount_only_between_equal_binaries() {
    run(
        r#"roll 1.1.0 --nodes a; before=$(systemctl show a b -p MainPID)
        systemctl disable --now aegis-updates@a aegis-updates@b
        for node in a b; do aegis-updates node leave --yes --config /etc/aegis-updates/$node.toml; done > said 2>&1; cat said
        [ "$(systemctl show a b -p MainPID)" = "$before" ]; [ -z "$(systemctl show a --value -p DropInPaths)" ]
        [ -x /opt/aegis-updates/a/aegis-server ]
        systemctl restart a b; within 20 serves 1.1.0; within 20 serves 1.0.0 9091
        # The reference node has no --version, and does not start without a data directory.
        step=$(grep '^  bash .*check-version.sh' said); if bash -c "$step" 2> refusal; then exit 1; fi
        grep 'run the rest of the command without this check' refusal
        eval "${step#* && }"; rm -r /opt/aegis-updates; systemctl restart a b; within 20 serves 1.1.0 9091"#,
    );
}

/// The wrapper of the node that has not restarted runs without the mount, and sees the replaced file.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn private_copy_follows_a_wrapper_that_starts_the_database_again() {
    Host::boot().run(
        r#"printf '#!/bin/bash\nwhile :; do /opt/aegis/aegis-server "$@"; sleep 1; done\n' | install /dev/stdin /opt/monitor
        node() { unit $1 User=aegis Restart=always "ExecStart=/opt/monitor --port $2 --data-dir /var/lib/aegis/$1 --node-id $1"; within 20 serves healthy $2; }
        node a 9090; node b 9091; aegis-updates --yes adopt --set-up > /dev/null
        roll 1.1.0 --nodes a; serves 1.1.0; within 20 cmp /opt/aegis/aegis-server /releases/1.1.0
        pkill -f '^/opt/aegis/aegis-server --port 9091'; within 20 serves 1.1.0 9091
        within 20 cmp /opt/aegis-updates/b/aegis-server /releases/1.1.0"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn unit_with_two_databases_is_refused() {
    Host::boot().run(
        r#"start() { echo /opt/aegis/aegis-server --port $2 --data-dir /var/lib/aegis/$1 --node-id $1; }
        unit both "ExecStart=/bin/sh -c '$(start a 9090) & $(start b 9091)'"
        within 20 serves healthy 9090; within 20 serves healthy 9091
        if aegis-updates --yes adopt --set-up --port 9090 2> said; then exit 1; fi
        grep 'both.service runs the databases on ports' said"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn removed_node_is_named_by_doctor_and_set_up() {
    run(
        r#"node c 9092; aegis-updates --yes adopt --set-up > /dev/null; within 30 status_has '^OK 3 nodes'
        aegis-updates --yes cluster remove c; systemctl restart aegis-updates@c
        is_explained() { ! aegis-updates doctor > said 2>&1 && tr -s ' \n' ' ' < said | grep 'c was removed.*leave --config /etc/aegis-updates/c.toml'; }
        within 30 is_explained || { cat said; false; }
        if grep 'cluster recover' said; then exit 1; fi
        within 30 status_has 'next steps: *aegis-updates doctor'
        is_refused() {
            if aegis-updates --yes adopt --set-up 2> said; then cat said; exit 1; fi
            cat said; grep -q 'c was removed' said
        }
        is_refused; systemctl stop aegis-updates@c; is_refused
        systemctl stop aegis-updates@c; aegis-updates --yes node leave --config /etc/aegis-updates/c.toml
        aegis-updates --yes adopt --set-up; within 30 status_has '^OK 3 nodes'"#,
    );
}

/// The units start `current/aegis-server`, after a script that changes the mode of every file.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn deploy_directory_is_kept_and_a_start_of_another_file_is_refused() {
    let host = Host::boot();
    host.run(
        r#"for version in 1.0.0 1.1.0; do install -D /releases/$version /opt/aegis/$version/aegis-server; done
        ln -s 1.0.0 /opt/aegis/current; chown -R aegis: /opt/aegis
        printf '#!/bin/sh\nchmod -R go-w /opt/aegis\n' | install /dev/stdin /opt/prepare
        for node in a:9090 b:9091; do
            name=${node%:*} port=${node#*:}
            unit $name User=aegis Restart=always ExecStartPre=/opt/prepare \
                "ExecStart=/opt/aegis/current/aegis-server --port $port --data-dir /var/lib/aegis/$name --node-id $name"
            within 20 serves healthy $port
        done
        aegis-updates --yes adopt --set-up > /dev/null
        roll 1.1.0 --nodes a --start-timeout 15s; serves 1.1.0
        systemctl restart b; within 20 serves 1.0.0 9091"#,
    );
    host.run(
        r#"restart() { timeout 90 aegis-updates --yes restart --nodes a --allow-downtime --soak 1s --drain-grace 0s --ready-settle 0s "$@"; }
        state() { systemctl show a -p MainPID; aegis-updates journal export | grep -ci '"permitted"'; }
        is_refused() {
            before=$(state)
            if restart "$@" > output 2>&1; then cat output; exit 1; fi
            cat output; grep -qF /opt/aegis/1.1.0/aegis-server output; [ "$(state)" = "$before" ]; serves 1.1.0
        }
        edit_unit() { sed -i "$1" /etc/systemd/system/a.service; systemctl daemon-reload; }
        ln -sfn 1.1.0 /opt/aegis/current; is_refused; ln -sfn 1.0.0 /opt/aegis/current
        edit_unit s/current/1.1.0/; is_refused --allow-drift; edit_unit s/1.1.0/current/
        restart; serves 1.1.0; cmp /releases/1.0.0 /opt/aegis/1.0.0/aegis-server"#,
    );
    // Only the mount of a copy that differs from the shared file outlives the package.
    host.run(
        "dpkg --force-unsafe-io --no-triggers --purge aegis-updates > output 2>&1; cat output
        grep -qF /etc/systemd/system/a.service.d/zz-aegis-updates-bind.conf output; [ ! -e /etc/systemd/system/b.service.d ]
        [ $(grep -c 'check-version.sh .* && rm ' output) = 2 ]; grep -o 'bash /opt/aegis-updates/check-version.sh .*' output > steps
        while read -r step; do if bash -c \"$step\"; then exit 1; fi; done < steps
        systemctl restart a; within 20 serves 1.1.0",
    );
}
