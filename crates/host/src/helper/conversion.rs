//! Exports a model into a copy of its own, in the helper process. The export goes to a directory in
//! the scratch copy, whether it comes from the live database or from a trial's.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use aegis_updates_host_database::{
    Adapter, CopyStore, DataDir, EXPORT, check_room, reserve_scratch,
};
use aegis_updates_host_os::copy_contents;
use aegis_updates_host_os::files::io_context;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::trial::Conversion;

use super::file_jobs::Location;

/// Exports from the live database. `is_wanted` tells whether the daemon is still waiting.
pub(crate) async fn run(
    location: &Location,
    conversion: &Conversion,
    adapter: &Adapter,
    is_wanted: impl Fn() -> bool,
) -> Result<Reading, DataError> {
    let data = location.open()?;
    let store = location.store(&data)?;
    let _room = reserve_scratch(&data, &store, false, &is_wanted)?;
    let convert = async {
        let scratch = store.empty_scratch()?;
        let reading = export(conversion, adapter, &data, &scratch).await?;
        if !is_wanted() {
            return Err(DataError::failed("it was cancelled"));
        }
        keep(conversion, &data, &store).map(|()| reading)
    };
    let result = convert.await;
    store.remove_scratch()?;
    result
}

/// Writes the export below `scratch`. Its files are as readable as the model's directory in `data`.
pub(crate) async fn export(
    conversion: &Conversion,
    adapter: &Adapter,
    data: &DataDir,
    scratch: &DataDir,
) -> Result<Reading, DataError> {
    let model = Path::new(&conversion.model);
    let original = data.inspect(model)?;
    let mode = original.map_or(0o600, |it| it.permissions().mode() & 0o666);
    let directory = Path::new(EXPORT);
    scratch.run("create", directory, |path| fs::create_dir(path))?;
    let create = |name: &str| {
        let created = scratch.run("create", &directory.join(name), |path| {
            let file = File::create_new(path)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            Ok(file)
        });
        created.map_err(DataError::from)
    };
    let reading = adapter.as_aegis()?.export_documents(create).await?;
    // The export replaces the directory, so it must include the files that the database skips.
    let entries = data.list(model)?;
    let listed = adapter.as_aegis()?.count_documents().await?;
    for entry in entries {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        let is_file = data.inspect(&entry)?.is_some_and(|it| it.is_file());
        let exported = scratch.inspect(&directory.join(&*name))?;
        let is_listed = name
            .strip_suffix(".json")
            .is_some_and(|it| listed.contains_key(it));
        if is_file && exported.is_none() && !is_listed {
            let source = data.open_file(&entry)?;
            copy_contents(&source, &create(&name)?).map_err(io_context("copy", &entry))?;
        }
    }
    Ok(reading)
}

/// Makes the export a copy. Fails unless the rollback still has room to save the files that it
/// replaces and to restore this copy, which is larger than the compressed files.
pub(crate) fn keep(
    conversion: &Conversion,
    data: &DataDir,
    store: &CopyStore,
) -> Result<(), DataError> {
    let saved = store.save_export(data, &conversion.copy, &conversion.model);
    check_room(data, store, 1, saved?)
}
