//! Tests the OpenAPI document that the in-memory `TestServer` serves: it lists every route, its
//! references resolve, its enums match the Rust types, and it omits the product version. Also
//! checks that no route bypasses the route table, from which the document is generated.

use std::collections::BTreeSet;

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::progress::Step;
use serde_json::Value;

use super::{PREFIX, ROUTES, TestServer};

async fn document() -> Value {
    let body = TestServer::new().get_document().await;
    assert_eq!(body["openapi"], "3.1.0");
    body
}

#[tokio::test]
async fn document_lists_exactly_the_routes() {
    let document = document().await;
    let mut documented_routes = BTreeSet::new();
    let paths = document["paths"].as_object().expect("paths");
    for (path, item) in paths {
        for (method, operation) in item.as_object().expect("methods") {
            documented_routes.insert((method.to_ascii_uppercase(), path.clone()));
            let responses = operation["responses"].as_object().expect("responses");
            assert!(responses.keys().any(|status| status.starts_with('2')));
            for status in ["400", "401", "403", "429", "503"] {
                assert!(responses.contains_key(status), "{method} {path} {status}");
            }
            for (status, response) in responses {
                assert!(response["content"].is_object(), "{method} {path} {status}");
            }
            assert!(operation["security"].is_array(), "{method} {path}");
            let parameters = operation["parameters"].as_array().expect("parameters");
            let parameters = parameters
                .iter()
                .filter(|parameter| parameter["in"] == "path");
            assert_eq!(parameters.count(), path.matches('{').count(), "{path}");
        }
    }
    let routes = ROUTES.iter().map(|route| {
        let path = format!("{PREFIX}{}", route.path);
        (route.method.to_string(), path)
    });
    assert_eq!(documented_routes, routes.collect());
}

#[tokio::test]
async fn all_references_resolve() {
    let document = document().await;
    let mut references = Vec::new();
    collect_references(&document, &mut references);
    assert!(references.len() > 100);
    for reference in references {
        let pointer = reference
            .strip_prefix('#')
            .expect("references are local to the document");
        assert!(document.pointer(pointer).is_some(), "{reference}");
    }
}

fn collect_references(value: &Value, references: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            let reference = fields.get("$ref").and_then(Value::as_str);
            references.extend(reference.map(str::to_owned));
            fields
                .values()
                .for_each(|field| collect_references(field, references));
        }
        Value::Array(elements) => elements
            .iter()
            .for_each(|element| collect_references(element, references)),
        _ => {}
    }
}

/// Generators drop a model whose field defaults to an object, and send other defaults explicitly.
#[tokio::test]
async fn defaults_appear_only_in_descriptions() {
    let document = document().await;
    let defaults = find(&document, "", |schema| schema.get("default").is_some());
    assert!(defaults.is_empty(), "{defaults:#?}");
    let soak = &document["components"]["schemas"]["Deadlines"]["properties"]["soak"];
    assert_eq!(soak["description"], r#"Default: `"30s"`."#);
}

/// A generated client cannot name the fields of an untyped object.
#[tokio::test]
async fn only_open_ended_fields_are_untyped() {
    let document = document().await;
    let mut untyped = find(&document["components"]["schemas"], "", |schema| {
        let has_any = |keywords: &[&str]| keywords.iter().any(|name| schema.get(name).is_some());
        if schema["type"] == "object" || schema["type"][0] == "object" {
            !has_any(&["properties", "additionalProperties"])
        } else {
            !has_any(&["type", "$ref", "oneOf", "allOf"])
        }
    });
    untyped.retain(|pointer| {
        let mut segments = pointer.rsplit('/');
        segments.next() == Some("items") || segments.next() == Some("properties")
    });
    assert_eq!(
        untyped,
        ["/Problem/properties/details", "/Record/properties/fact"]
    );
}

/// Returns the JSON pointer of each value in `value` that satisfies `predicate`.
fn find(value: &Value, pointer: &str, predicate: fn(&Value) -> bool) -> Vec<String> {
    let mut found = Vec::from_iter(predicate(value).then(|| pointer.to_owned()));
    for (name, field) in value.as_object().into_iter().flatten() {
        found.extend(find(field, &format!("{pointer}/{name}"), predicate));
    }
    for (index, element) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(find(element, &format!("{pointer}/{index}"), predicate));
    }
    found
}

/// The document is served without authentication, so it must not reveal the version.
#[tokio::test]
async fn document_omits_product_version() {
    let text = document().await.to_string();
    assert!(!text.contains(env!("CARGO_PKG_VERSION")));
}

#[tokio::test]
async fn schema_enums_match_rust_types() {
    let document = document().await;
    let enum_values = |name: &str| -> BTreeSet<String> {
        let choices = &document["components"]["schemas"][name]["enum"];
        serde_json::from_value(choices.clone()).expect("a list")
    };
    let classes = Class::ALL.map(|class| class.code().to_owned());
    assert_eq!(enum_values("FailureClass"), classes.into());
    let steps = Step::UPDATE_STEPS.into_iter().chain([Step::Drained]);
    let steps: BTreeSet<String> = steps.map(|step| step.name().to_owned()).collect();
    assert_eq!(enum_values("Step"), steps);
    // Every plan status appears in the table of allowed status transitions.
    let edges = aegis_updates_model::plans::plan::EDGES.iter();
    let statuses = edges.flat_map(|(from, _, to)| [from.to_string(), to.to_string()]);
    assert_eq!(enum_values("PlanStatus"), statuses.collect());
}

/// Only two files may register routes: `router.rs` (the route table, the OpenAPI document and the
/// web page's static files, which reveal nothing about the cluster) and `probes.rs`.
#[test]
fn no_route_bypasses_the_route_table() {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/server/src/http");
    let mut registrations = Vec::new();
    let mut pending = vec![std::path::PathBuf::from(source)];
    while let Some(path) = pending.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            pending.extend(entries.map(|entry| entry.expect("an entry").path()));
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("a source file");
        let patterns = [".route(", ".route_service(", ".nest", ".merge("];
        let count: usize = patterns
            .iter()
            .map(|pattern| text.matches(pattern).count())
            .sum();
        if count > 0 {
            let name = path.file_name().expect("a name").to_string_lossy();
            registrations.push((name.into_owned(), count));
        }
    }
    registrations.sort();
    // The number of registration calls in each file.
    let expected = [("probes.rs".to_owned(), 5), ("router.rs".to_owned(), 3)];
    assert_eq!(registrations, expected);
}
