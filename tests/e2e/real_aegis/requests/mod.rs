//! Sends every request of the Aegis adapter to the real servers, without daemons. A proxy records the
//! requests, and the test fails if a route in the adapter's source is not among them. The routes
//! that only later versions have are left to `stand_in`.

mod control;
mod models;
mod node;
mod routes;
mod series;
mod tables;

use self::node::Node;
use super::stand_in::models::is_route_of_later_model;
use super::{NEW, OLD};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs aegis-server: cargo xtask test --real"]
async fn every_request_works_on_the_old_version() {
    send_every_request(OLD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs aegis-server: cargo xtask test --real"]
async fn every_request_works_on_the_new_version() {
    send_every_request(NEW).await;
}

async fn send_every_request(version: &'static str) {
    let node = &mut Node::start(version, &[]).await;
    control::secrets_and_shield_are_carried(node).await;
    control::peer_is_seen_and_drained(node).await;
    models::plain_models_are_counted_and_hashed(node).await;
    models::incomplete_listing_proves_nothing(node).await;
    models::many_keys_are_listed_only_if_one_has_a_ttl(node).await;
    tables::renamed_table_is_live_and_missing_after_a_restart(node).await;
    tables::own_statements_are_told_apart(node).await;
    tables::failed_query_is_not_a_missing_table(node).await;
    tables::file_that_is_not_loaded_survives_a_count(node).await;
    tables::every_row_is_compared(node).await;
    series::unregistered_and_ageing_metrics_are_counted(node).await;
    series::recompressed_blocks_are_unread_by_the_old_version(node).await;
    series::points_are_unsaved_only_if_saves_fail(node).await;
    control::secret_that_is_deleted_during_the_import_stays_deleted(node).await;
    control::backup_is_encrypted_if_the_server_has_a_key(node).await;
    control::login_is_repeated_and_follows_its_file(node).await;

    let empty = Node::start(version, &[]).await;
    series::only_a_metric_with_points_is_unreplicated_data(&empty).await;

    let mut paths = node.proxy().paths.clone();
    paths.extend_from_slice(&empty.proxy().paths);
    let mut unsent = routes::unsent(&paths);
    unsent.retain(|route| !is_route_of_later_model(route));
    assert_eq!(unsent, [""; 0]);
}
