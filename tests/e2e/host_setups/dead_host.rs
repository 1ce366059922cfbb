//! The dead-host drill: a host loses power during a roll, an operator rolls back, and the host
//! returns. Run with `--nocapture` to see the operator's screens.

use super::host::Host;

/// Starts a roll, and cuts the power of the second node while it serves the new release. Returns
/// the hosts, with that one last.
fn lose_host_during_roll(size: usize) -> Vec<Host> {
    let mut hosts = Host::cluster(size);
    // The leader, db1, is updated last, so db2 and db3 come first.
    hosts[0].run(
        "aegis-updates --yes roll 1.1.0 --file /releases/1.1.0 --soak 8s --drain-grace 0s --ready-settle 0s --detach",
    );
    hosts[2].run("within 90 serves 1.1.0; within 20 agent_check 100%; sleep 2");
    let lost = hosts.remove(2);
    lost.cut_power();
    hosts[0].run("within 45 status_has ^ATTENTION; aegis-updates status");
    hosts.push(lost);
    hosts
}

const MARK_DOWN: &str = "status_has 'node mark-down db3' > /dev/null
    aegis-updates --yes node mark-down db3 --reason 'power supply failed'";
/// Fails if the host is ever in rotation during its first seconds with a running database.
const STAYS_OUT: &str = "within 20 serves 1.1.0; end=$((SECONDS + 14))
    while ((SECONDS < end)); do if agent_check 100% 2> /dev/null; then exit 1; fi; sleep 0.05; done
    agent_check 0%";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn five_nodes_roll_back_without_a_host_that_is_marked_down() {
    let hosts = lose_host_during_roll(5);
    let (operator, lost) = (&hosts[0], &hosts[4]);
    operator.run("aegis-updates rollback 2>&1 < /dev/null | grep 'node mark-down db3'");
    operator.run(MARK_DOWN);
    let output = operator
        .run("timeout 90 aegis-updates --yes rollback || echo exit $?; aegis-updates status");
    assert!(output.contains("rolled back except those marked down: db3"));
    hosts[1].run("serves 1.0.0");
    lost.power_on();
    lost.run(STAYS_OUT);
    operator.run(
        "aegis-updates status; status_has 'db3 is back but runs 1.1.0.*aegis-updates rollback p-1' > /dev/null
        aegis-updates --yes rollback p-1; within 20 status_has '^OK 5 nodes on 1.0.0'; aegis-updates status",
    );
    lost.run("within 5 agent_check 100%");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn three_nodes_wait_for_a_host_that_is_marked_down() {
    let hosts = lose_host_during_roll(3);
    let (operator, lost) = (&hosts[0], &hosts[2]);
    operator.run(MARK_DOWN);
    let prompt = operator.run("aegis-updates rollback < /dev/null || true");
    assert!(prompt.contains("would lose the majority"));
    operator.run("timeout 8 aegis-updates --yes rollback || true; aegis-updates status; status_has ^ATTENTION > /dev/null");
    hosts[1].run("serves 1.1.0");
    lost.power_on();
    operator.run("within 90 status_has '^OK 3 nodes on 1.0.0'; aegis-updates status");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn removed_host_stays_out_of_rotation_and_both_sides_say_so() {
    let hosts = lose_host_during_roll(3);
    let (operator, lost) = (&hosts[0], &hosts[2]);
    operator.run("aegis-updates --yes cluster remove db3; aegis-updates --yes rollback");
    lost.power_on();
    lost.run(STAYS_OUT);
    lost.run(
        "aegis-updates status; status_has 'db3 was removed.*reported as not ready' > /dev/null",
    );
    operator.run("aegis-updates status; status_has '10.91.0.3 was removed' > /dev/null");
    lost.run("systemctl stop aegis-updates");
    lost.join(operator);
    operator.run("within 20 status_has 'different versions'");
}
