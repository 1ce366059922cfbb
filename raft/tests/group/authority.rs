//! Tests CA rotation under load. Requests must keep succeeding, and certificates from the old CA
//! must be rejected afterwards.

use std::sync::atomic::{AtomicBool, Ordering};

use aegis_updates_raft::pki::{Authority, Credentials};
use http::StatusCode;

use crate::network::{ask, stranger};
use crate::support::{CLUSTER, SOON, World, agree, credentials, eventually, now, payload};

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_is_replaced_under_writes_and_the_old_one_s_key_opens_nothing() {
    let mut world = World::new();
    let hosts = world.form(3).await;
    agree(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    let term = hosts[0].member.view().term;
    let thief = stranger(2, CLUSTER, world.credentials(CLUSTER, 2), &hosts[0]).await;
    let (old, new) = (&world.authority, Authority::create(CLUSTER, now()).unwrap());
    let both = format!("{}{}", old.certificate_pem, new.certificate_pem);
    let only = new.certificate_pem.clone();
    let replaced = AtomicBool::new(false);
    let replacing = async {
        for (trusted, shown) in [(&both, old), (&both, &new), (&only, &new)] {
            let answer = ask(&thief.member.peer_client(), "/health").await;
            assert_eq!(
                answer.unwrap().0,
                StatusCode::OK,
                "the old CA is trusted until the last step"
            );
            for host in &hosts {
                let credentials = Credentials {
                    authority_pem: trusted.clone(),
                    ..credentials(shown, CLUSTER, host.member.id())
                };
                host.member.renew(&credentials).unwrap();
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            for host in &hosts {
                eventually("the member has replaced its connections", || {
                    host.member.is_renewed()
                })
                .await;
            }
        }
        replaced.store(true, Ordering::Relaxed);
    };
    let working = async {
        while !replaced.load(Ordering::Relaxed) {
            let written = hosts[0].member.propose(payload("a", "1"), SOON).await;
            written.expect("every write succeeds");
            let client = hosts[2].member.peer_client();
            let asked = ask(&client, "/health").await;
            asked.expect("every peer request succeeds");
        }
    };
    tokio::join!(replacing, working);
    // The connection that was opened with the old certificate is closed too.
    let refused = ask(&thief.member.peer_client(), "/health").await;
    assert!(refused.is_err(), "{refused:?}");
    agree(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    assert_eq!(
        hosts[0].member.view().term,
        term,
        "the rotation caused an election"
    );
}
