//! Follows "Your first roll" and "Uninstall" on three hosts with the real Aegis, and repeats the set-up
//! with everything going wrong.

use std::path::Path;

use super::{NEW, OLD, prebuilt_server};
use crate::host_setups::host::Host;

const FIRST_ROLL: &str = include_str!("../../../docs/getting-started/first-roll.md");
const INSTALL: &str = include_str!("../../../docs/getting-started/install.md");

/// `fails STATUS TEXT COMMAND…` requires that status, and that text in the output.
const PRELUDE: &str = r#"
typed() { python3 /opt/terminal.py "$@"; }
fails() {
    local status=0
    "${@:3}" > said 2>&1 || status=$?
    cat said; [ $status = $1 ]; tr -s ' \n' ' ' < said | grep -qe "$2"
}
api() {
    local token=$(curl -s localhost:9090/api/v1/auth/login --json '{"username": "admin", "password": "Correct-Horse-42"}' | jq -r .token)
    curl -fs --oauth2-bearer "${token:-none}" "localhost:9090/api/v1/$1" "${@:2}"
}
has_data() { api vault/secrets/payments | grep -q hush; api kv/keys/order | grep -q kept; }
JOIN='aegis-updates adopt --set-up --join'
trap 'echo "failed: $BASH_COMMAND"' ERR
"#;

fn run(host: &Host, script: &str) -> String {
    host.run(&format!(". /opt/prelude.sh; {script}"))
}

/// Boots three hosts whose databases are peers. The package is in the working directory.
fn boot(has_administrator: bool) -> Vec<Host> {
    let hosts = Host::boot_several(3);
    let login = match has_administrator {
        true => "AEGIS_ADMIN_USERNAME=admin AEGIS_ADMIN_PASSWORD=Correct-Horse-42",
        false => "",
    };
    let terminal = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab/terminal.py");
    for host in &hosts {
        host.copy(&prebuilt_server(OLD).path, "/opt/aegis/aegis-server");
        host.copy(&terminal, "/opt/terminal.py");
        host.run(&format!("cat > /opt/prelude.sh << 'END'{PRELUDE}END"));
        run(
            host,
            &format!(
                r#"# A test host cannot synchronize its clock, and `doctor` skips that check without this program.
                rm -f /usr/bin/timedatectl
                peers=$(printf '10.91.0.%s:9090\n' 1 2 3 | grep -v "0.${{HOSTNAME#db}}:" | paste -sd,)
                unit aegis User=aegis Restart=always 'Environment={login}' \
                    "ExecStart=/opt/aegis/aegis-server $ARGS --host 0.0.0.0 --peers $peers"
                within 60 serves {OLD}
                api vault/secrets/payments -X PUT --json '{{"value": "hush"}}' > /dev/null
                api kv/keys --json '{{"key": "order", "value": "kept"}}' > /dev/null"#
            ),
        );
    }
    hosts[0].copy(
        &prebuilt_server(NEW).path,
        &format!("/var/tmp/aegis-server-{NEW}"),
    );
    hosts
}

/// Returns each command of a page with its host. The paragraph before a block names the hosts in bold.
fn commands(page: &str) -> Vec<(usize, &str)> {
    let parts = Vec::from_iter(page.split("```"));
    let mut commands = Vec::new();
    for pair in parts.as_chunks::<2>().0 {
        let Some(block) = pair[1].strip_prefix("sh\n") else {
            continue;
        };
        let paragraph = pair[0].trim_end().rsplit("\n\n").next().unwrap();
        for index in (0..3).filter(|it| paragraph.contains(&format!("**db{}**", it + 1))) {
            commands.extend(block.lines().map(|line| (index, line)));
        }
    }
    commands
}

/// Gives a host the text that the operator will paste.
fn paste(host: &Host, token: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, token).unwrap();
    host.copy(file.path(), "/var/tmp/join.token");
}

fn hand_out_tokens(screen: &str, hosts: &[Host]) {
    for host in hosts {
        let label = format!("  10.91.0.{}: ", host.number);
        if let Some(token) = screen.lines().find_map(|it| it.strip_prefix(&label)) {
            paste(host, token);
        }
    }
}

fn follow_tutorial(has_administrator: bool) {
    let hosts = boot(has_administrator);
    for host in &hosts {
        run(
            host,
            &format!(
                "dpkg --force-unsafe-io --purge aegis-updates > /dev/null; mv package.deb aegis-updates_{}_amd64.deb
                pgrep -x aegis-server > first.pid
                setsid -f sh -c 'until [ -e stop ]; do ps -eo args >> processes; sleep 0.2; done' > /dev/null 2>&1",
                env!("CARGO_PKG_VERSION")
            ),
        );
    }
    let steps = commands(FIRST_ROLL);
    assert_eq!(steps.len(), 7);
    for (index, command) in steps {
        if command.contains(" roll ") {
            for host in &hosts {
                run(host, "touch stop; pgrep -x aegis-server | cmp first.pid");
            }
        }
        let screen = run(&hosts[index], &format!("typed '{command}'"));
        if command.contains(" adopt ") {
            let lines = screen.lines().filter(|it| !it.contains("auj_"));
            assert!(lines.count() <= 16);
            assert_eq!(screen.contains("load balancer checks"), index == 0);
            assert_eq!(screen.matches("[y/N]").count(), 1);
            assert!(!screen.split_once("[y/N]").unwrap().1.contains("warning"));
            assert_eq!(
                screen.matches("auj_").count(),
                if index == 0 { 2 } else { 0 }
            );
            let before_question = screen.split_once("[y/N]").unwrap().0;
            assert_eq!(before_question.contains("Join token"), index > 0);
            hand_out_tokens(&screen, &hosts);
        }
    }
    for host in &hosts {
        run(
            host,
            &format!(
                r#"status_has '^OK 3 nodes on {NEW}'; has_data
                aegis-updates cluster show -o json | jq -e '.settings.url_allow == ["upload://"]'
                within 10 sh -c 'aegis-updates doctor | grep "a reboot keeps the secrets"'
                grep -q 'adopt --set-up' processes; journalctl > journal; aegis-updates journal export >> journal
                fails 1 '^0 $' sh -c 'cat processes journal $(find /var/log /etc/aegis-updates -type f -newer first.pid) | grep -ac "auj_[0-9a-f]"'
                pgrep -x aegis-server > last.pid"#
            ),
        );
    }
    let steps = commands(INSTALL.split_once("## Uninstall").unwrap().1);
    assert_eq!(steps.len(), 6);
    for (index, command) in steps {
        let screen = run(&hosts[index], &format!("typed '{command}'"));
        assert!(!screen.contains("rotate-ca") && !screen.contains("still a cluster member"));
        if let Some(next) = hosts.get(index + 1) {
            run(
                next,
                &format!("within 20 status_has '^OK {} node'", 2 - index),
            );
        }
    }
    for host in &hosts {
        run(
            host,
            "has_data; pgrep -x aegis-server | cmp last.pid
            [ -z \"$(find /etc /var/lib/aegis* /opt/aegis /run/systemd/transient -name '*aegis-updates*' 2> /dev/null)\" ]",
        );
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_first_roll_without_users() {
    follow_tutorial(false);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_first_roll_with_an_administrator() {
    follow_tutorial(true);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_expired_admin_token_is_reported() {
    let hosts = boot(false);
    run(
        &hosts[0],
        "file=/etc/aegis-updates/admin.token
        fails 0 'its token is in' aegis-updates adopt --set-up --yes
        aegis-updates token rotate admin --ttl 1s --yes > $file; sleep 2
        fails 0 'warn admin token' aegis-updates doctor
        fails 0 'has expired.*For a token, run' aegis-updates adopt --set-up --yes
        aegis-updates token create --role admin > $file
        fails 0 'its token is in' aegis-updates adopt --set-up --yes; [ \"$(grep -c 'has expired' said)\" = 0 ]",
    );
}

const CLOSE_PORT: &str = "nft 'table ip site { chain input { type filter hook input priority 0; tcp dport 7461 drop; }; }'";
const OPEN_PORT: &str = "nft delete table ip site";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_separate_clusters_are_reported_and_can_be_merged() {
    let hosts = boot(false);
    let [first, second, _] = &hosts[..] else {
        unreachable!()
    };
    // The closed port hides the first daemon, as if it had not started yet.
    let set_up = "aegis-updates adopt --set-up --yes";
    run(first, &format!("{set_up}; {CLOSE_PORT}"));
    run(second, set_up);
    run(first, OPEN_PORT);
    for (host, other) in [(first, 2), (second, 1)] {
        run(
            host,
            &format!(
                "fails 3 'error: .*10.91.0.{other} are in separate clusters' {set_up}
                fails 0 'warn separate clusters' aegis-updates doctor"
            ),
        );
    }
    let token = run(first, "aegis-updates cluster join-token 2> /dev/null");
    paste(second, token.trim());
    run(
        second,
        r#"aegis-updates node leave --yes; fails 0 'OK 2 nodes' typed "$JOIN"
        grep -m 1 -e 'Join token' -e 'y/N' said | grep 'Join token'"#,
    );
    run(
        first,
        &format!("fails 0 'OK 2 nodes' {set_up}; [ \"$(grep -c separate said)\" = 0 ]"),
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_join_is_completed_after_each_failure() {
    let hosts = boot(true);
    let [first, second, third] = &hosts[..] else {
        unreachable!()
    };
    let screen = run(
        first,
        "for step in '[y/N]' /etc/aegis-updates/{config.toml,database.credentials,admin.token} /run/aegis-updates/control.sock; do
            fails 130 'interrupted.*repeat the command' typed 'aegis-updates adopt --set-up' $step
        done
        fails 0 'cluster join-token' aegis-updates adopt --set-up --yes; [ \"$(grep -c auj_ said)\" = 0 ]
        aegis-updates node list -o json | jq -e '.nodes[0].watched'; typed 'aegis-updates adopt --set-up'",
    );
    hand_out_tokens(&screen, &hosts);
    run(
        second,
        r#"fails 3 'already runs a daemon.*--join' typed 'aegis-updates adopt --set-up'; [ ! -e /etc/aegis-updates ]
        fails 2 'not a join token' $JOIN --yes <<< wrong; [ ! -e /etc/aegis-updates ]
        unit occupant 'ExecStart=/usr/bin/socat TCP-LISTEN:7460,fork /dev/null'
        fails 78 'checks failed.*listen.api' typed "$JOIN"; systemctl stop occupant
        fails 3 'wrong, already used or expired' $JOIN --yes < <(sed -E "s/_[0-9a-f]{64}/_$(printf %064d 0)/" join.token)"#,
    );
    run(first, "systemctl stop aegis-updates");
    run(
        second,
        r#"fails 5 'failed to join through 10.91.0.1:7461.*is running' typed "$JOIN""#,
    );
    run(
        first,
        &format!("systemctl start aegis-updates; {CLOSE_PORT}"),
    );
    run(second, r#"fails 5 'port is open' typed "$JOIN""#);
    run(first, OPEN_PORT);
    let used = run(
        second,
        &format!(
            r#"{CLOSE_PORT}; fails 5 'connect to 10.91.0.2:7461' typed "$JOIN"
            {OPEN_PORT}; fails 0 'OK 2 nodes.*--join. on 10.91.0.3' typed "$JOIN"
            cat join.token"#
        ),
    );
    run(third, "mv join.token own.token");
    let expired = run(
        first,
        "aegis-updates cluster join-token --ttl 1s 2> /dev/null; sleep 3",
    );
    for token in [used, expired] {
        paste(third, token.lines().last().unwrap());
        run(
            third,
            r#"fails 3 'wrong, already used or expired' typed "$JOIN""#,
        );
    }
    run(
        third,
        r#"mv own.token join.token
        for step in '[y/N]' 'not shown' /etc/aegis-updates/config.join-token /run/aegis-updates/control.sock; do
            fails 130 'interrupted.*repeat the command' typed "$JOIN" "$step"
        done
        fails 0 'OK 3 nodes' typed "$JOIN"; fails 0 'no change' $JOIN --yes < /dev/null
        aegis-updates node list -o json | jq -e '[.nodes[].watched] == [false, false, false]'
        systemctl restart aegis; within 30 has_data"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_leave_changes_nothing_until_the_removal_has_committed() {
    let hosts = boot(false);
    let [first, second, third] = &hosts[..] else {
        unreachable!()
    };
    hand_out_tokens(&run(first, "typed 'aegis-updates adopt --set-up'"), &hosts);
    for host in [second, third] {
        run(host, "$JOIN --yes < join.token");
    }
    let is_intact = "systemctl is-active aegis-updates; systemctl is-enabled aegis-updates; [ -e /var/lib/aegis-updates/member.json ]";
    run(
        first,
        &format!(
            "fails 3 'Nothing was changed' aegis-updates node leave < /dev/null
            aegis-updates node drain db2 --reason test --drain-grace 0s --yes
            fails 3 'plan p-1 is active' aegis-updates node leave --yes
            aegis-updates node undrain db2; within 30 status_has '^OK 3'
            systemctl stop aegis; fails 3 'only copy of the secrets' aegis-updates node leave --yes
            systemctl start aegis; within 30 has_data; within 60 status_has '^OK 3'; {is_intact}"
        ),
    );
    run(third, "systemctl stop aegis-updates");
    run(
        first,
        &format!(
            "within 30 status_has unreachable; fails 3 'quorum.*nothing was deleted' aegis-updates node leave --yes; {is_intact}"
        ),
    );
    // Like a clone, a host whose daemon is stopped does not remove its member.
    run(
        third,
        "fails 0 'contacts no other host' aegis-updates node leave --yes",
    );
    run(
        first,
        "aegis-updates cluster members | grep db3; aegis-updates cluster remove db3 --yes",
    );
    // The only voter leaves next.
    run(
        first,
        "aegis-updates cluster demote db2 --yes; fails 0 'Removed db1 from' aegis-updates node leave --yes
        fails 1 disabled systemctl is-enabled aegis-updates; [ ! -e /var/lib/aegis-updates ]; has_data",
    );
    run(
        second,
        "within 20 status_has '^OK 1 node'; aegis-updates cluster join-token 2> /dev/null > join.token",
    );
    paste(first, run(second, "cat join.token").trim());
    run(first, "fails 0 'OK 2 nodes' $JOIN --yes < join.token");
}
