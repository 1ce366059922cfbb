//! Exports an Aegis server's documents in the plain form that every version reads: one file per
//! collection, with a JSON array of its documents. Inserting them through the API instead would
//! rewrite the file for each one.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use aegis_updates_host_os::files::{io_context, io_failure};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fingerprint::{Content, Fingerprint};
use aegis_updates_model::data::reading::{Count, Items, Reading};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::Aegis;
use super::count::bad_response;
use super::count::models::{DOCUMENTS, DOCUMENTS_URL};
use crate::adapter::inventory::item_url;
use crate::adapter::json_stream;

/// The name of the model, and of its directory.
pub(crate) const DOCUMENTS_MODEL: &str = "documents";
/// How often a short listing must repeat, because clients can cause one by chance.
const CONFIRMATIONS: usize = 10;

#[derive(Deserialize)]
struct Document {
    id: Value,
    /// Includes `_id`. It is written as it was received, so no number is rounded.
    data: Box<RawValue>,
}

struct CollectionFile {
    /// The first error replaces the writer.
    writer: io::Result<BufWriter<File>>,
    count: u64,
    fingerprint: Fingerprint,
}

impl CollectionFile {
    fn add(&mut self, Document { id, data }: Document) {
        self.write(if self.count == 0 { "[" } else { "," });
        self.write(data.get());
        self.count += 1;
        // A document that cannot be parsed gets a fingerprint that no trial confirms.
        let data = serde_json::from_str(data.get()).unwrap_or_default();
        self.fingerprint.add([&id, &data]);
    }

    fn write(&mut self, text: &str) {
        if let Ok(writer) = &mut self.writer
            && let Err(error) = writer.write_all(text.as_bytes())
        {
            self.writer = Err(error);
        }
    }

    fn finish(mut self) -> io::Result<()> {
        self.write(if self.count == 0 { "[]" } else { "]" });
        self.writer?.flush()
    }
}

/// Whether a collection's name is valid as that of its file.
pub(super) fn is_storable(name: &str) -> bool {
    !name.contains(['/', '\0']) && name.len() + ".json".len() <= 255
}

impl Aegis {
    /// Writes every collection to a file that `create` opens, and returns their counts and
    /// fingerprints.
    pub async fn export_documents(
        &self,
        create: impl Fn(&str) -> Result<File, DataError>,
    ) -> Result<Reading, DataError> {
        let (mut items, mut content) = (Items::new(), Content::new());
        for (name, count) in self.count_documents().await? {
            let file_name = format!("{name}.json");
            if !is_storable(&name) {
                return Err(bad_response(format!(
                    "collection {name:?} cannot be stored in a file"
                )));
            }
            let file = CollectionFile {
                writer: Ok(BufWriter::new(create(&file_name)?)),
                count: 0,
                fingerprint: Fingerprint::default(),
            };
            let response = self.stream(&item_url(DOCUMENTS_URL, &name), None).await?;
            let file = json_stream::fold(response, "documents", file, CollectionFile::add).await?;
            self.check_complete(&name, file.count, count).await?;
            items.insert(name.clone(), file.count);
            content.insert(name, Some(file.fingerprint));
            let written = file
                .finish()
                .map_err(io_context("write", std::path::Path::new(&file_name)));
            written.map_err(io_failure)?;
        }
        Ok(Reading {
            models: [(DOCUMENTS_MODEL.to_owned(), Count::Exact(items))].into(),
            contents: [(DOCUMENTS_MODEL.to_owned(), content)].into(),
            ..Reading::default()
        })
    }

    /// Fails if the server steadily lists fewer documents than it counts.
    async fn check_complete(&self, name: &str, listed: u64, count: u64) -> Result<(), DataError> {
        for _ in 0..CONFIRMATIONS {
            if listed >= count
                || self.count_documents().await?.get(name) != Some(&count)
                || self.count_listed(DOCUMENTS, name).await?[name] != listed
            {
                return Ok(());
            }
        }
        Err(bad_response(format!(
            "the database lists {listed} of the {count} documents in {name:?}"
        )))
    }
}
