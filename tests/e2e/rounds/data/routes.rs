//! Every route of Aegis 0.2.6 and 0.3.0 other than `GET` (`aegis-server/src/router.rs`), and every
//! statement that can change data (`aegis-query/src/ast.rs`). The workload generates those in
//! [`ROUTES`] and [`STATEMENTS`]. It leaves these out:
//!
//! | Route or statement | Reason |
//! |---|---|
//! | `POST admin/metrics/timeseries`, `POST documents/collections/*/query`, `POST timeseries/query`, `POST compliance/export`, `POST vault/transit/encrypt`, `POST vault/transit/decrypt` | They only read |
//! | `POST auth/login`, `POST auth/mfa/verify`, `POST auth/logout` | Sessions are never stored. Clients log in when they must |
//! | `POST admin/nodes/*/restart`, `POST admin/nodes/*/drain`, `DELETE admin/nodes/*`, `POST cluster/join`, `POST cluster/heartbeat` | The list of peers is never stored |
//! | `POST cluster/shutdown` | It exits without saving, so Aegis itself loses acknowledged points |
//! | `POST admin/restore` | It discards acknowledged writes on purpose |
//! | `DELETE admin/backup/*` | It changes only `backups/`, which no restart reads |
//! | `POST updates/plan`, `POST updates/execute` | This project replaces the built-in updater |
//! | `POST compliance/breaches/*/acknowledge`, `POST compliance/breaches/*/resolve`, `POST compliance/breaches/cleanup` | They need an incident, which ordinary clients do not cause. `Dataset::Settings` also has a file that no model claims |
//! | `POST vault/seal`, `POST vault/unseal` | The seal is not stored, and a sealed vault cannot be read back |
//! | `TRUNCATE`, `ADD CONSTRAINT`, `DROP CONSTRAINT` | Aegis responds with an error |

use std::collections::BTreeSet;

use super::ledger::Write;
use super::requests::{self, Request};
use super::script::{Mode, Script};

const ROUTES: &[&str] = &[
    "POST query",
    "POST query-builder/execute",
    "POST kv/keys",
    "DELETE kv/keys/*",
    "POST documents/collections",
    "POST documents/collections/*/documents",
    "PUT documents/collections/*/documents/*",
    "PATCH documents/collections/*/documents/*",
    "DELETE documents/collections/*/documents/*",
    "POST timeseries/metrics",
    "POST timeseries/write",
    "POST graph/nodes",
    "DELETE graph/nodes/*",
    "POST graph/edges",
    "POST streaming/channels",
    "POST streaming/publish",
    "PUT admin/settings",
    "POST admin/users",
    "PUT admin/users/*",
    "DELETE admin/users/*",
    "POST admin/roles",
    "DELETE admin/roles/*",
    "POST admin/backup",
    "POST admin/compress",
    "DELETE compliance/data-subject/*",
    "POST compliance/consent",
    "DELETE compliance/consent/*",
    "DELETE compliance/consent/*/*",
    "PUT vault/secrets/*",
    "DELETE vault/secrets/*",
    "POST vault/transit/keys",
    "POST shield/blocked",
    "DELETE shield/blocked/*",
    "POST shield/allowlist",
    "DELETE shield/allowlist/*",
    "PUT shield/policy",
];
const STATEMENTS: &[&str] = &[
    "INSERT INTO",
    "UPDATE",
    "DELETE FROM",
    "CREATE TABLE",
    "DROP TABLE",
    "ADD COLUMN",
    "DROP COLUMN",
    "RENAME COLUMN",
    "ALTER COLUMN",
    "RENAME TO",
    "CREATE INDEX",
    "DROP INDEX",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
];

fn uses_route(request: &Request, route: &str) -> bool {
    let line = format!("{} {}", request.method, request.path);
    let mut segments = route.split('/').zip(line.split('/'));
    route.split('/').count() == line.split('/').count()
        && segments.all(|(pattern, segment)| pattern == "*" || pattern == segment)
}

#[test]
fn default_batch_generates_every_listed_route_and_statement() {
    let (mut datasets, mut features) = (BTreeSet::new(), BTreeSet::new());
    for script in (0..60).map(|seed| Script::new(Mode::Random, seed)) {
        datasets.extend(
            script
                .datasets()
                .into_iter()
                .map(|dataset| (dataset, script.changes(dataset))),
        );
        features.extend(script.features);
    }
    let mut sent = vec![requests::backup(), requests::compress()];
    for feature in features {
        sent.extend(requests::prepare(feature, u32::MAX.into()));
    }
    for (dataset, changes) in datasets {
        sent.extend(requests::create(dataset));
        let writes = [Write::Insert(1), Write::Update(2), Write::Delete];
        for write in writes.into_iter().take(if changes { 3 } else { 1 }) {
            sent.extend((0..2).filter_map(|variant| requests::write(dataset, "1", write, variant)));
        }
    }
    for route in ROUTES {
        assert!(
            sent.iter().any(|request| uses_route(request, route)),
            "{route}"
        );
    }
    sent.retain(|request| request.path.starts_with("query"));
    let sql = String::from_iter(sent.iter().map(|request| request.body.to_string()));
    for statement in STATEMENTS {
        assert!(sql.contains(statement), "{statement}");
    }
}
