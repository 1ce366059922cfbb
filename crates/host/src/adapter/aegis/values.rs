//! Fingerprints the records of an Aegis server in a trial. Only the fields that clients store are
//! included, because versions add others to their responses.

use std::io::BufReader;
use std::path::Path;

use aegis_updates_core::data::fingerprint::{Content, Fingerprint};
use aegis_updates_core::data::reading::Items;
use aegis_updates_core::data::unknown::Unknown;
use serde_json::{Value, json};

use super::count::{GRAPH_PATH, KEYS_PATH, SERIES_PATH, select};
use super::documents::documents_path;
use super::{Aegis, TRIAL_USER};
use crate::adapter::{REPLICATED_MODEL, json_stream};
use crate::copies::DataDir;

/// Stands for the part of a model that is left out. Equal fingerprints then do not prove that the
/// model is unchanged.
const NOT_COMPARED: &str = "(not compared)";
/// A query returns the last 24 hours. This much of them is in the response throughout a trial.
const WINDOW_SECONDS: u64 = 20 * 60 * 60;

impl Aegis {
    /// Fingerprints a model, given its counts. A table or collection that the server does not list is
    /// left out. `began_unix_ms` is the same for all binaries of a trial.
    pub async fn content(
        &self,
        model: &str,
        items: &Items,
        data: &DataDir,
        began_unix_ms: u64,
    ) -> Result<Content, Unknown> {
        let mut content = Content::new();
        let is_whole = matches!(model, "keys" | "graph" | "users" | "roles" | "consent");
        let names = if is_whole {
            vec![model]
        } else {
            items.keys().map(String::as_str).collect()
        };
        for name in names {
            let single = |fingerprint| Content::from([(name.to_owned(), fingerprint)]);
            let part = match model {
                REPLICATED_MODEL => self.table(name).await.map(single),
                "documents" => self.collection(name).await.map(Some).map(single),
                "timeseries" => self
                    .metric(name, began_unix_ms / 1000)
                    .await
                    .map(Some)
                    .map(single),
                "keys" => self.keys().await,
                "graph" => self.graph().await,
                "users" => self.users(data).await,
                "roles" => self.roles().await.map(Some).map(single),
                "consent" => Ok(single(consent(data))),
                _ => Ok(single(None)),
            };
            match part {
                Err(why) if why.is_interruption() => return Err(why),
                // The gap is a finding for the current binary (`Reading::unlisted`), and a loss if
                // only the target has it. An entry of `None` would hide both.
                Err(_) => {}
                Ok(part) => content.extend(part),
            }
        }
        if model == "consent" {
            // Its other counts have no fingerprint of their own, which is not a refusal.
            for item in items.keys() {
                content.entry(item.clone()).or_default();
            }
        }
        if matches!(model, "timeseries" | "consent") {
            content.insert(NOT_COMPARED.to_owned(), None);
        }
        Ok(content)
    }

    async fn table(&self, name: &str) -> Result<Option<Fingerprint>, Unknown> {
        let Some(query) = select("*", name) else {
            return Ok(None);
        };
        let response = self.stream("/api/v1/query", Some(&query)).await?;
        let add = |rows: &mut Fingerprint, row: Value| rows.add([&row]);
        let [rows] = json_stream::fold(response, [("rows", Fingerprint::default())], add).await?;
        Ok(Some(rows))
    }

    async fn collection(&self, name: &str) -> Result<Fingerprint, Unknown> {
        let response = self.stream(&documents_path(name), None).await?;
        let add = |all: &mut Fingerprint, it: Value| add_fields(all, &it, &["id", "data"]);
        let [documents] =
            json_stream::fold(response, [("documents", Fingerprint::default())], add).await?;
        Ok(documents)
    }

    async fn metric(&self, name: &str, until: u64) -> Result<Fingerprint, Unknown> {
        let response = self
            .stream(SERIES_PATH, Some(&json!({ "metric": name })))
            .await?;
        let window = until.saturating_sub(WINDOW_SECONDS)..until;
        let add = move |points: &mut Fingerprint, series: Value| {
            for point in series["points"].as_array().into_iter().flatten() {
                if point["timestamp"]
                    .as_u64()
                    .is_some_and(|at| window.contains(&at))
                {
                    points.add([&series["tags"], &point["timestamp"], &point["value"]]);
                }
            }
        };
        let [points] =
            json_stream::fold(response, [("series", Fingerprint::default())], add).await?;
        Ok(points)
    }

    async fn keys(&self) -> Result<Content, Unknown> {
        let response = self.stream(KEYS_PATH, None).await?;
        let add = |(keys, any_expires): &mut (Fingerprint, bool), key: Value| {
            if key["ttl"].is_null() {
                add_fields(keys, &key, &["key", "value"]);
            } else {
                *any_expires = true;
            }
        };
        let [(keys, any_expires)] =
            json_stream::fold(response, [("keys", Default::default())], add).await?;
        let mut content = Content::from([("keys".to_owned(), Some(keys))]);
        content.extend(any_expires.then(|| (NOT_COMPARED.to_owned(), None)));
        Ok(content)
    }

    async fn graph(&self) -> Result<Content, Unknown> {
        let response = self.stream(GRAPH_PATH, None).await?;
        let empty = Fingerprint::default();
        let arrays = [
            ("nodes", (empty, &["id", "label", "properties"][..])),
            (
                "edges",
                (empty, &["id", "source", "target", "relationship"][..]),
            ),
        ];
        let add = |(all, fields): &mut (Fingerprint, &[&str]), record: Value| {
            add_fields(all, &record, fields);
        };
        let [(nodes, _), (edges, _)] = json_stream::fold(response, arrays, add).await?;
        Ok([("nodes", nodes), ("edges", edges)]
            .map(|(name, it)| (name.to_owned(), Some(it)))
            .into())
    }

    /// No route shows the passwords, but each start rewrites the file from what it has read.
    async fn users(&self, data: &DataDir) -> Result<Content, Unknown> {
        let users = project(
            &self.list_users().await?,
            &["username", "email", "role", "mfa_enabled"],
        );
        let passwords = read_json(data, "users.json").map(|file| {
            let users = members(&file).filter(|user| user["username"] != TRIAL_USER);
            project(users, &["username", "password_hash", "mfa_secret"])
        });
        Ok([
            ("users".to_owned(), Some(users)),
            ("passwords".to_owned(), passwords),
        ]
        .into())
    }

    async fn roles(&self) -> Result<Fingerprint, Unknown> {
        let mut roles = self.list_custom_roles().await?;
        for permissions in roles
            .iter_mut()
            .filter_map(|it| it.get_mut("permissions")?.as_array_mut())
        {
            permissions.sort_by_key(Value::to_string);
        }
        Ok(project(&roles, &["name", "description", "permissions"]))
    }
}

/// No route lists consent records. The counts show that the server has read their file.
fn consent(data: &DataDir) -> Option<Fingerprint> {
    let file = read_json(data, "consent.json")?;
    let records = members(file.get("records")?).flat_map(members);
    let fields = [
        "id",
        "subject_id",
        "purpose",
        "granted",
        "timestamp",
        "source",
        "expires_at",
        "version",
        "metadata",
    ];
    let mut fingerprint = project(records, &fields);
    for subject in file["do_not_sell_list"].as_array().into_iter().flatten() {
        fingerprint.add([subject]);
    }
    Some(fingerprint)
}

fn project<'a>(records: impl IntoIterator<Item = &'a Value>, fields: &[&str]) -> Fingerprint {
    let mut fingerprint = Fingerprint::default();
    for record in records {
        add_fields(&mut fingerprint, record, fields);
    }
    fingerprint
}

/// A record of an unknown shape is added whole, or all such records would look the same.
fn add_fields(fingerprint: &mut Fingerprint, record: &Value, fields: &[&str]) {
    let values: Option<Vec<&Value>> = fields.iter().map(|field| record.get(field)).collect();
    fingerprint.add(values.unwrap_or_else(|| vec![record]));
}

fn members(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(|it| it.values())
}

/// Returns `None` unless the file is a plain JSON object. Blocking.
fn read_json(data: &DataDir, name: &str) -> Option<Value> {
    let file = data.open_file(Path::new(name)).ok()?;
    serde_json::from_reader(BufReader::new(file))
        .ok()
        .filter(Value::is_object)
}
