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
        eval "$(grep '^  rm ' said)"; rm -r /opt/aegis-updates; systemctl restart a b; within 20 serves 1.1.0 9091"#,
    );
}
