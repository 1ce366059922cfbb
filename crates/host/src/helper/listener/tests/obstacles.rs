//! Tests that the listener's firewall rules give way where they would cause an outage: if the
//! host's own firewall blocks the daemon, if a rollback must start without them, and if the unit's
//! stop command must reach the database.
//!
//! The parent module has the fixtures. `hold` orders a restart, and the *fence* is the listener's
//! record that no client can write.

use super::*;

/// Changes who is kept from the database, and waits until the rules follow.
async fn change_terms(node: &Fixture, terms: Terms) {
    node.control.set_terms(&terms).unwrap();
    until(|| node.control.terms_in_effect() == terms).await;
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn fence_is_lifted_while_the_firewall_keeps_the_daemon_out() {
    isolate(async {
        let settings = upload_server(CancellationToken::new()).await.0;
        let (node, database) = (Fixture::start(&settings).await, settings.database);
        node.hold().await;
        // Each of the host's rules blocks or rewrites the source address that the daemon uses.
        for (hook, action, obstacle) in [
            ("filter hook input", "drop", Obstacle::Filtered(database)),
            ("filter hook output", "reject", Obstacle::Filtered(database)),
            (
                "nat hook postrouting",
                "snat to 127.0.0.1",
                Obstacle::Translated(database),
            ),
        ] {
            let fence = node.control.fence();
            assert_eq!(try_source(database).await, Some(Ok(())));
            shell(&format!(
                "nft 'add table ip host; add chain ip host rules {{ type {hook} priority 0; }}
                add rule ip host rules tcp dport 9090 ip saddr != 127.0.0.1 {action}'"
            ));
            // An ordinary client gets through again.
            expect_ok(request((database.ip(), 0).into(), database, "/health").await).await;
            assert_eq!(node.control.fence(), None);
            assert_eq!(try_source(database).await, Some(Err(obstacle)));
            shell("nft delete table ip host");
            until(|| node.control.fence().is_some()).await;
            // Clients may have written meanwhile, so this must be a different fence.
            assert_ne!(node.control.fence(), fence);
        }
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn stepping_aside_closes_the_port_and_keeps_the_stored_writes() {
    isolate(async {
        let settings = local_peer(9090);
        let (node, database) = (Fixture::start(&settings).await, settings.database);
        node.hold().await;
        assert_eq!(try_source(database).await, None);
        assert!(send(database, "[0,0]".to_owned()).await);
        // Without rules, a peer finds the stopped database's port closed.
        change_terms(&node, Terms::Nobody).await;
        assert!(TcpStream::connect(database).await.is_err());
        change_terms(&node, Terms::Peers).await;
        assert!(send(database, "[0,1]".to_owned()).await);
        assert_eq!(
            (node.control.pending_count(), node.control.fence()),
            (2, None)
        );
        node.hold().await;
        assert!(node.control.fence().is_some());
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn admitted_group_breaks_the_fence_only_if_it_connects() {
    isolate(async {
        let mut settings = upload_server(CancellationToken::new()).await.0;
        settings.clients_wait = false;
        let node = Fixture::start(&settings).await;
        let group = format!("/listener-test-{}", std::process::id());
        let path = format!("$(findmnt -nft cgroup2 -o TARGET){group}");
        shell(&format!("mkdir {path}"));
        node.hold().await;
        let before = node.control.fence().unwrap();
        for (command, is_broken) in [
            ("true", false),
            ("curl -fsm 10 --noproxy '*' 127.0.0.1:9090/health", true),
        ] {
            change_terms(&node, Terms::Except(group.clone())).await;
            assert_eq!(node.control.fence(), None);
            assert!(TcpStream::connect(settings.database).await.is_err());
            shell(&format!("echo $$ > {path}/cgroup.procs; {command}"));
            change_terms(&node, Terms::Everyone).await;
            let after = node.control.fence().unwrap();
            // It is still the same hold, but the fence differs if the group has sent packets.
            assert_eq!((after != before, after.hold()), (is_broken, before.hold()));
        }
        shell(&format!("rmdir {path}"));
    });
}
