//! Stores the simulation seed that last caught each bug. Trying it first saves a search of up to
//! thousands of seeds. After a change to the simulation, the search replaces the outdated seeds.
//!
//! The simulation's `known_seeds` test also runs these seeds, without the bugs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::shell::{Failure, error_at, log};

pub struct KnownSeeds {
    path: PathBuf,
    /// The seeds by simulation test and bug.
    seeds: BTreeMap<String, BTreeMap<String, u64>>,
}

impl KnownSeeds {
    pub fn load(workspace: &Path) -> Result<Self, Failure> {
        let path = workspace.join(file!()).with_extension("json");
        let text = fs::read_to_string(&path).map_err(error_at(path.display()))?;
        let seeds = serde_json::from_str(&text).map_err(error_at(path.display()))?;
        Ok(Self { path, seeds })
    }

    pub fn get(&self, test: &str, bug: &str) -> Option<u64> {
        self.seeds.get(test)?.get(bug).copied()
    }

    pub fn record(&mut self, test: &str, bug: &str, seed: u64) -> Result<(), Failure> {
        let seeds = self.seeds.entry(test.to_owned()).or_default();
        if seeds.insert(bug.to_owned(), seed) == Some(seed) {
            return Ok(());
        }
        let path = self.path.display();
        log(format!("{bug} has a new seed; commit {path}"));
        let text = serde_json::to_string_pretty(&self.seeds).map_err(error_at(&path))?;
        fs::write(&self.path, text + "\n").map_err(error_at(&path))
    }
}
