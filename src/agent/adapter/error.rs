//! What can go wrong in talking to a database.

use std::path::PathBuf;

use crate::agent::outgoing::cause;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot prepare to talk to the database")]
    Client(#[source] reqwest::Error),
    #[error("{url} {}", silence(.source))]
    NoAnswer { url: String, source: reqwest::Error },
    #[error("{url} answered {status}")]
    UnexpectedStatus { url: String, status: u16 },
    #[error("the answer of {url} is not understood: {why}")]
    NotUnderstood { url: String, why: String },
    /// Answered 200, and said no in the body.
    #[error("{url} refused: {message}")]
    SaidNo { url: String, message: String },
    #[error("{url} refused the login with {status}: check the configured database user")]
    LoginRefused { url: String, status: u16 },
    #[error("the database credentials in {} {why}", .path.display())]
    Credentials { path: PathBuf, why: String },
    #[error("the setting {setting} {why}")]
    BadSetting { setting: &'static str, why: String },
    #[error("adapter_cannot: this database does not {what}")]
    AdapterCannot { what: &'static str },
}

fn silence(source: &reqwest::Error) -> String {
    match source.is_timeout() {
        true => "did not answer in time".to_owned(),
        false => format!("does not answer: {}", cause(source)),
    }
}
