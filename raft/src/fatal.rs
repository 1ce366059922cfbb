//! Fatal error handling. After a failed write or fsync the process must exit. Retrying is unsafe,
//! because the next fsync can report success even though the data was lost.

use std::sync::{Arc, OnceLock};
use std::{fmt, io};

/// Records the first fatal error and calls a hook, which is called tripping. The daemon's hook
/// exits with code 70 (`EX_SOFTWARE`, an internal error). Until the process exits, every store
/// operation fails.
#[derive(Clone)]
pub struct Fatal(Arc<Inner>);

struct Inner {
    reason: OnceLock<String>,
    hook: Box<dyn Fn(&str) + Send + Sync>,
}

impl Fatal {
    /// `hook` is called once with the reason, on the thread that hit the error.
    pub fn new(hook: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(Inner {
            reason: OnceLock::new(),
            hook: Box::new(hook),
        }))
    }

    /// Records the reason and calls the hook. Only the first call has an effect.
    pub fn trip(&self, reason: impl fmt::Display) {
        let reason = reason.to_string();
        if self.0.reason.set(reason.clone()).is_ok() {
            tracing::error!(%reason, "fatal error; stopping this member");
            (self.0.hook)(&reason);
        }
    }

    /// Returns the reason for the fatal error, if one has occurred.
    pub fn reason(&self) -> Option<&str> {
        self.0.reason.get().map(String::as_str)
    }

    /// Returns an error if a fatal error has occurred.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.reason() {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(format!(
                "the Raft store was closed after a fatal error: {reason}"
            ))),
        }
    }
}

impl fmt::Debug for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fatal({:?})", self.reason())
    }
}
