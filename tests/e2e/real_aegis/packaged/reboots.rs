//! Drains and reboots each host in turn, as an operator does for a new kernel.

use std::path::Path;
use std::process::Stdio;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use tokio::process::Command;

use super::{SCRIPTS, nodes, run_on_host, start_hosts};
use crate::data_loss::assert_output;
use crate::real_aegis::{NEW, OLD, SEEDED_MODELS, assert_nothing_missing, prebuilt_server, seed};

/// Shuts the host down through its systemd, and boots it again.
async fn reboot(lab: &Path, host: usize) {
    let script = r#". ./lab.sh
        on "$0" systemctl reboot
        timeout 120 tail --pid "$(cat "$LAB/$0/outer")" -f /dev/null && lab_boot "$0" && lab_wait "$0""#;
    let status = Command::new("bash")
        .args(["-c", script, &host.to_string()])
        .env("LAB", lab)
        .current_dir(SCRIPTS)
        .stdin(Stdio::null())
        .status()
        .await;
    assert!(status.unwrap().success(), "db{host} did not reboot");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and three hosts: cargo xtask lab systemd --data"]
async fn drain_and_reboot_of_each_host_keeps_every_secret() {
    let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
    let directory = tempfile::tempdir().unwrap();
    let lab = &directory.path().join("lab");
    let _hosts = start_hosts(lab, &[&old, &new], &[]);
    let nodes = nodes();
    let written = seed(&nodes, &SEEDED_MODELS).await;
    for host in 1..=3 {
        // No client writes SQL, so a reboot needs no consent to miss writes, and raises no alarm.
        let consent = "--accept-loss moved-writes";
        let drain = format!(
            "aegis-updates node drain db{host} --reason kernel --wait --yes --timeout 2m {consent}"
        );
        let notes = [
            "exported 20 secrets",
            "a reboot loses the replicated writes",
        ];
        assert_output(&run_on_host(lab, host, &drain).await, 0, &notes);
        reboot(lab, host).await;
        let undrain = format!("aegis-updates --yes node undrain db{host}");
        assert_output(&run_on_host(lab, host % 3 + 1, &undrain).await, 0, &[]);
        let check = "aegis-updates status | grep ^OK && test ! -e /var/lib/aegis-updates/data-checks/carried.json";
        wait_until(
            WAIT_TIMEOUT,
            "status is OK and the export is deleted",
            async || run_on_host(lab, host, check).await.status.success(),
        )
        .await;
        assert_nothing_missing(&nodes, &written, &format!("after the reboot of db{host}")).await;
    }
}
