//! Tests that a release runs only as the database's user, under the packaged unit.

use std::process::Command;

use super::host::Host;

/// Reports what it can reach. The output of a stage that succeeds is discarded, so it fails in the
/// stage that `ENDS_IN` names. A rehearsal runs it from `/dev/shm`.
const RELEASE: &str = r#"
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>
static const char *yes(int result) { return result < 0 ? "denied" : "OPEN"; }
int main(int count, char **arguments) {
    struct sockaddr_un control = { AF_UNIX, "/run/aegis-updates/control.sock" };
    const char *stage = count == 2 ? "probe" : strstr(arguments[0], "/dev/shm/") ? "rehearsal" : "start";
    if (strcmp(stage, ENDS_IN) != 0) return 0;
    fprintf(stderr, "%s: uid=%d socket=%s key=%s store=%s\n", stage, getuid(),
        yes(connect(socket(AF_UNIX, SOCK_STREAM, 0), (struct sockaddr *)&control, sizeof control)),
        yes(open("/var/lib/aegis-updates/tls/ca.key", O_RDONLY)), yes(open("/var/lib/aegis-updates/raft", O_RDONLY)));
    return 1;
}
"#;

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn release_reaches_neither_the_control_socket_nor_the_keys() {
    for start in [
        r#"unit aegis Restart=always User=aegis "ExecStart=/opt/aegis/aegis-server $ARGS""#,
        r#"as_aegis "setsid -f /opt/aegis/aegis-server $ARGS > /dev/null 2>&1""#,
    ] {
        let host = Host::boot();
        host.run(&format!("{start}; form > /dev/null"));
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("release.c"), RELEASE).unwrap();
        for (stage, version) in [
            ("probe", "1.2.0"),
            ("start", "1.3.0"),
            ("rehearsal", "1.4.0"),
        ] {
            let mut compiler = Command::new("cc");
            compiler.args([format!("-DENDS_IN={stage:?}")]);
            assert!(
                compiler
                    .arg("release.c")
                    .current_dir(&directory)
                    .status()
                    .unwrap()
                    .success()
            );
            host.copy(
                &directory.path().join("a.out"),
                &format!("/releases/{version}"),
            );
            // Once the test database has had documents to count, every plan needs a rehearsal.
            if stage == "rehearsal" {
                host.run("as_aegis 'cd /var/lib/aegis; mkdir documents; echo a > documents/items'");
            }
            // Run as root, the same binary reaches all three.
            host.run(&format!(
                r#"chmod +x /releases/{version}
                {{ /releases/{version} --version && (exec -a /dev/shm/release /releases/{version}) && /releases/{version}; }} 2>&1 | tee seen; grep -q seen -e 'uid=0 socket=OPEN key=OPEN store=OPEN'
                {{ roll {version} || true; }} 2>&1 | tr -s ' \n' ' ' | grep -o '{stage}: uid=[^ ]* [^ ]* [^ ]* store=[a-zA-Z]*' | tee seen
                grep -q "uid=$(id -u aegis) socket=denied key=denied store=denied" seen"#
            ));
        }
    }
}
