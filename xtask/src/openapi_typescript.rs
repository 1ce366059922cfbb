//! Installs the generator of the TypeScript client that `tests/e2e/generated_clients` runs.

use std::path::PathBuf;

use crate::pm2::npm_install;
use crate::shell::optional;

const PACKAGES: [&str; 4] = [
    "openapi-typescript@7.13.0",
    "openapi-fetch@0.17.0",
    // `openapi-typescript` supports no later major version.
    "typescript@5.9.3",
    "@types/node@26.6.13",
];

/// Environment variable that gives tests the path to the packages' `node_modules`.
pub const ENV_VAR: &str = "TESTED_OPENAPI_TYPESCRIPT";

/// Returns that path, installing the packages if necessary. If that fails, prints the reason and
/// returns `None`.
pub fn modules() -> Option<PathBuf> {
    optional("openapi-typescript", npm_install(&PACKAGES))
}
