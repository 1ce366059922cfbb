//! Reads the environment variables that size a test run.

/// Returns `None` if the variable is unset. Panics if it is not a number, so that a mistyped
/// `SEEDS=10k` cannot pass as a long run.
pub fn env_number(variable: &str) -> Option<u64> {
    let text = std::env::var_os(variable)?;
    let number = text.to_str().and_then(|text| text.parse().ok());
    assert!(number.is_some(), "{variable} is not a number: {text:?}");
    number
}
