//! Finds the routes in the source of the Aegis adapter.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Returns the routes that match none of `paths`. A segment in braces matches any text.
pub fn unsent(paths: &[String]) -> Vec<String> {
    let segments = |path: &str| Vec::from_iter(path.split('/').map(str::to_owned));
    let is_sent = |route: &String| {
        let route = segments(route);
        paths.iter().map(|path| segments(path)).any(|path| {
            path.len() == route.len()
                && route
                    .iter()
                    .zip(&path)
                    .all(|(a, b)| a == b || a.starts_with('{'))
        })
    };
    let source =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/host-database/src/adapter/aegis");
    routes_in(&source)
        .into_iter()
        .filter(|it| !is_sent(it))
        .collect()
}

fn routes_in(path: &Path) -> BTreeSet<String> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .map(|it| it.unwrap().path())
            .filter(|it| !it.to_string_lossy().ends_with("tests.rs"))
            .flat_map(|it| routes_in(&it))
            .collect();
    }
    let source = fs::read_to_string(path).unwrap();
    let source = source.split("mod tests {").next().unwrap();
    // Expands a format string that starts with a constant.
    let expand = |text: &str| {
        let (name, rest) = text.strip_prefix('{')?.split_once('}')?;
        let (_, value) = source.split_once(&format!("const {name}: &str = \""))?;
        Some(format!("{}{rest}", value.split('"').next()?))
    };
    let texts = source
        .split('"')
        .map(|it| expand(it).unwrap_or_else(|| it.to_owned()));
    texts
        .filter(|it| it.starts_with("/api/") || it.starts_with("/health"))
        .collect()
}

#[test]
fn route_that_was_not_sent_is_reported() {
    let unsent =
        unsent(&["/api/v1/vault/secrets", "/api/v1/admin/nodes/n1/drain"].map(str::to_owned));
    for (route, is_unsent) in [
        ("/health", true),
        ("/api/v1/query-builder/execute", true),
        ("/api/v1/vault/secrets/{}", true),
        ("/api/v1/vault/secrets", false),
        ("/api/v1/admin/nodes/{}/drain", false),
    ] {
        assert_eq!(unsent.iter().any(|it| it == route), is_unsent, "{route}");
    }
}
