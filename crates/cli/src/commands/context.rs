//! The `context` commands, which edit the named connection settings in `cli.toml`.

use std::path::Path;

use aegis_updates_host_os::files;
use clap::Subcommand;
use serde::Serialize;
use serde_json::json;
use toml_edit::{Array, DocumentMut, Item, Table, value};

use crate::endpoint::{self, ContextFile};
use crate::exit::Failure;
use crate::globals::Globals;
use crate::output::term::note;
use crate::output::{self, Column, columns};

#[derive(Debug, Subcommand)]
pub enum ContextVerb {
    /// List the contexts
    List,
    /// Save --endpoint, --token-file and --ca-file under a name
    ///
    /// Settings that you omit keep their values. The first context becomes the current one.
    Set {
        /// Context to create or change
        name: String,
    },
    /// Select the context that commands use by default
    Use {
        /// Context to select
        name: String,
    },
    /// Remove a context
    Remove {
        /// Context to remove
        name: String,
    },
}

#[derive(Serialize)]
struct Row {
    name: String,
    current: bool,
    endpoints: Vec<String>,
}

const ROWS: &[Column<Row>] = columns![Row: "NAME" name, "CURRENT" current, "ENDPOINTS" endpoints,];

pub(crate) fn run(globals: &Globals, verb: ContextVerb) -> Result<(), Failure> {
    let path =
        endpoint::context_path().ok_or_else(|| Failure::usage("set HOME or XDG_CONFIG_HOME"))?;
    let (file, text) = ContextFile::read(&path)?;
    // Editing the document, not the parsed file, keeps the user's comments.
    let mut document: DocumentMut = text
        .parse()
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    let message = match verb {
        ContextVerb::List => {
            list(globals, file);
            return Ok(());
        }
        ContextVerb::Set { name } => {
            if globals.endpoint.is_empty() && !file.contexts.contains_key(&name) {
                return Err(Failure::usage("a new context needs `--endpoint URL`"));
            }
            set(
                child_table(child_table(&mut document, "contexts")?, &name)?,
                globals,
            )?;
            if file.contexts.is_empty() {
                document.insert("current", value(&name));
            }
            format!("saved context {name}")
        }
        ContextVerb::Use { name } => {
            file.find(&name)?;
            document.insert("current", value(&name));
            format!("the current context is {name}")
        }
        ContextVerb::Remove { name } => {
            file.find(&name)?;
            child_table(&mut document, "contexts")?.remove(&name);
            if file.current.as_ref() == Some(&name) {
                document.remove("current");
            }
            format!("removed context {name}")
        }
    };
    let storage_error = |error: &dyn std::fmt::Display| {
        Failure::usage(format!("failed to write {}: {error}", path.display()))
    };
    std::fs::create_dir_all(files::parent(&path)).map_err(|error| storage_error(&error))?;
    let target = path.canonicalize().unwrap_or_else(|_| path.clone());
    files::write_durably(&target, document.to_string().as_bytes(), 0o600)
        .map_err(|error| storage_error(&error.source))?;
    note!("{message}");
    Ok(())
}

fn list(globals: &Globals, file: ContextFile) {
    let rows = file.contexts.into_iter().map(|(name, context)| Row {
        current: file.current.as_ref() == Some(&name),
        name,
        endpoints: context.endpoints,
    });
    let rows: Vec<Row> = rows.collect();
    output::print_rows(globals.output, &json!({ "contexts": rows }), &rows, ROWS);
}

fn child_table<'a>(parent: &'a mut Table, key: &str) -> Result<&'a mut Table, Failure> {
    let item = parent.entry(key).or_insert_with(|| {
        let mut table = Table::new();
        table.set_implicit(true);
        Item::Table(table)
    });
    item.as_table_mut().ok_or_else(|| {
        Failure::usage(format!(
            "`{key}` is an inline table in cli.toml; edit the file by hand"
        ))
    })
}

fn set(context: &mut Table, globals: &Globals) -> Result<(), Failure> {
    for text in &globals.endpoint {
        endpoint::endpoint(text)?;
    }
    if !globals.endpoint.is_empty() {
        context.insert(
            "endpoints",
            value(globals.endpoint.iter().collect::<Array>()),
        );
    }
    for (key, file) in [
        ("token_file", &globals.token_file),
        ("ca_file", &globals.ca_file),
    ] {
        if let Some(file) = file {
            context.insert(key, value(absolute_path(file)?));
        }
    }
    Ok(())
}

/// Returns a path that works from any directory. Fails if the file does not exist.
fn absolute_path(file: &Path) -> Result<String, Failure> {
    let absolute = file.metadata().and_then(|_| std::path::absolute(file));
    let absolute =
        absolute.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
    Ok(absolute.display().to_string())
}
