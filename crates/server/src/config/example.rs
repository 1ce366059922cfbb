//! The annotated example that `config example` prints.
//!
//! It is also the source of `docs/reference/configuration.md`. The tests in `tests/docs` check that it lists every
//! key, and that the values it presents as defaults are the defaults.

pub const EXAMPLE: &str = include_str!("example.toml");
