//! Lists the routes, parameters, JSON fields and error codes in an OpenAPI document.
//!
//! Fields are keyed by route and path, so schema names are free to change.
//!
//! The result is a `Manifest`, a list of interface items and their properties that is compared
//! between releases.

use serde_json::Value;

use crate::manifest::{Manifest, presence};

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Request,
    Response,
}

/// Collects a document's operations and schemas into a manifest.
struct Walker<'a> {
    document: &'a Value,
    manifest: Manifest,
}

/// Returns every route with its parameters and its request and response fields.
pub fn routes(document: &Value) -> Manifest {
    let mut walker = Walker {
        document,
        manifest: Manifest::default(),
    };
    for (path, methods) in entries(&document["paths"]) {
        // Clients never send the name of a path parameter, so it may change.
        let segments = path.split('/');
        let segments = segments.map(|part| if part.starts_with('{') { "{}" } else { part });
        let path = segments.collect::<Vec<_>>().join("/");
        let path = path.strip_prefix("/api/v1/updates/").unwrap_or(&path);
        for (method, operation) in entries(methods) {
            walker.add_operation(&format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    walker.manifest
}

/// Returns every error code with its HTTP status and its `details` fields.
pub fn error_codes(document: &Value) -> Manifest {
    let mut manifest = Manifest::default();
    for (code, error) in entries(&document["x-error-codes"]) {
        manifest.add(code, &error["status"]);
        for field in strings(&error["details"]) {
            manifest.add(code, format!("details.{field}"));
        }
    }
    manifest
}

impl Walker<'_> {
    fn add_operation(&mut self, route: &str, operation: &Value) {
        self.manifest.item(route);
        for parameter in elements(&operation["parameters"]) {
            let name = parameter["name"].as_str().unwrap();
            let required = parameter["required"] == true;
            match parameter["in"].as_str().unwrap() {
                "path" => {}
                "header" if !required => self.manifest.add(route, name),
                location => {
                    let key = format!("{route} {location}:{name}");
                    self.manifest.add(&key, presence(required));
                    self.add_schema(&key, &parameter["schema"], Direction::Request);
                }
            }
        }
        let body = &operation["requestBody"];
        for (media_type, content) in entries(&body["content"]) {
            let key = format!("{route} request");
            self.manifest.add(&key, media_type);
            self.manifest.add(&key, presence(body["required"] == true));
            self.add_schema(&key, &content["schema"], Direction::Request);
        }
        // Successful responses are recorded per route. All errors share one key.
        for (status, response) in entries(&operation["responses"]) {
            let key = if status.starts_with('2') {
                self.manifest.add(route, status);
                format!("{route} response")
            } else {
                "error response".to_owned()
            };
            for (header, _) in entries(&response["headers"]) {
                self.manifest.add(&key, header);
            }
            for (media_type, content) in entries(&response["content"]) {
                self.manifest.add(&key, media_type);
                self.add_schema(&key, &content["schema"], Direction::Response);
            }
        }
    }

    /// Adds the schema's types, values and fields. Returns whether the schema allows null.
    fn add_schema(&mut self, key: &str, schema: &Value, direction: Direction) -> bool {
        if let Some(reference) = schema["$ref"].as_str() {
            // Without its leading `#`, the reference is a JSON pointer.
            let target = self.document.pointer(&reference[1..]).expect(reference);
            return self.add_schema(key, target, direction);
        }
        let mut nullable = false;
        for combinator in ["allOf", "anyOf", "oneOf"] {
            for part in elements(&schema[combinator]) {
                nullable |= self.add_schema(key, part, direction);
            }
        }
        // `type` is either an array of strings or one string.
        for kind in strings(&schema["type"]).chain(schema["type"].as_str()) {
            nullable |= kind == "null";
            // A response field may stop being null, but a request field must keep accepting null.
            if kind != "null" || direction == Direction::Request {
                self.manifest.add(key, kind);
            }
        }
        for value in strings(&schema["enum"]) {
            self.manifest.add(key, format!("={value}"));
        }
        for (name, field) in entries(&schema["properties"]) {
            let key = format!("{key}.{name}");
            self.manifest.item(&key);
            let required = strings(&schema["required"]).any(|other| other == name);
            let may_be_null = self.add_schema(&key, field, direction);
            match direction {
                Direction::Request => self.manifest.add(&key, presence(required)),
                Direction::Response if required && !may_be_null => {
                    self.manifest.add(&key, "non-null")
                }
                Direction::Response => {}
            }
        }
        for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[keyword].is_object() {
                self.add_schema(&format!("{key}{suffix}"), &schema[keyword], direction);
            }
        }
        nullable
    }
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

pub fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    elements(value).filter_map(Value::as_str)
}
