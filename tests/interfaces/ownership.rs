//! Checks that a host cannot join a cluster while another cluster manages its database.
//!
//! Each `Host` runs the real binary in a temporary directory. Ownership is recorded in a marker
//! file beside the database's binary.

use aegis_updates_host_os::installation::marker;

use crate::host::Host;

#[test]
fn join_is_refused_while_another_cluster_owns_the_database() {
    let (mut member, joiner) = (Host::new("db1"), Host::new("db2"));
    member.start();
    marker::claim(&joiner.path("database"), "other-cluster").unwrap();
    let token = member.json("cluster join-token");
    joiner.write("token", token["secret"].as_str().unwrap());
    let join = || joiner.run("cluster join --config config.toml --join-token-file token");

    let refused = join();
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && error.contains("other-cluster"),
        "{error}"
    );
    assert_eq!(
        member.json("node list")["nodes"].as_array().unwrap().len(),
        1
    );

    // The error's advice works, and the token has not been used up.
    std::fs::remove_file(marker::path(&joiner.path("database"))).unwrap();
    assert!(join().status.success());
}
