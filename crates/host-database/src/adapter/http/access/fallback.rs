//! Chooses between a file's new content and the contents that worked before it.

use std::path::PathBuf;
use std::sync::Mutex;

use aegis_updates_host_os::MutexExt as _;

use super::refusal::is_refusal;
use crate::adapter::Error;
use crate::adapter::ca_file::Server;
use crate::adapter::http::Endpoint;
use crate::adapter::http::output::Output;
use crate::adapter::reloaded::{Read, Reloaded};

/// One call of an endpoint.
#[derive(Clone, Copy)]
pub(in crate::adapter::http) struct Call<'a> {
    pub endpoint: &'a Endpoint,
    pub server: Server,
    /// The result decides whether this host's database is healthy.
    pub is_health: bool,
}

/// A secret that follows its file.
pub(in crate::adapter::http) struct Fallback<T>(Mutex<State<T>>);

struct State<T> {
    file: Reloaded<T>,
    /// The value that worked before the working one. An endpoint that needs no login accepts any
    /// value, so its success must not discard the one that other endpoints need.
    earlier: Option<T>,
    /// The file's content has failed. Sending it with every probe could lock the account.
    prefers_working: bool,
}

impl<T: Clone + PartialEq> Fallback<T> {
    pub(crate) fn new(value: T, source: Option<(PathBuf, Read<T>)>) -> Self {
        let mut file = Reloaded::new(value);
        if let Some((path, read)) = source {
            file.follow(path, read);
        }
        Self(Mutex::new(State {
            file,
            earlier: None,
            prefers_working: false,
        }))
    }

    /// Calls `attempt` with one value after another, until the database does not refuse it. No
    /// other failure is repeated, because the call may have taken effect.
    pub(crate) async fn run<F: Future<Output = Result<Output, Error>>>(
        &self,
        call: Call<'_>,
        attempt: impl Fn(T) -> F,
    ) -> Result<Output, Error> {
        let (first, others) = self.0.locked().candidates();
        let mut result = attempt(first.clone()).await;
        self.0.locked().record(call, first, &result);
        for value in others {
            if !is_refusal(call.endpoint, &result) {
                break;
            }
            let next = attempt(value.clone()).await;
            let mut state = self.0.locked();
            let is_outdated = value != *state.file.latest() && value != *state.file.working();
            // A failure in the time that was left, or with outdated settings, is not ill health.
            let is_inconclusive = matches!(&next, Err(error) if is_outdated || error.is_timeout());
            if !(call.is_health && is_inconclusive) {
                state.record(call, value, &next);
                result = next;
            }
        }
        result
    }

    /// Returns the file's last valid content.
    pub(crate) fn latest(&self) -> T {
        let mut state = self.0.locked();
        state.refresh();
        state.file.latest().clone()
    }

    pub(crate) fn describe(&self) -> Option<String> {
        self.0.locked().file.describe()
    }
}

impl<T: Clone + PartialEq> State<T> {
    fn refresh(&mut self) {
        if self.file.refresh() {
            self.prefers_working = false;
        }
    }

    /// Returns the value to try first, and the others.
    fn candidates(&mut self) -> (T, Vec<T>) {
        self.refresh();
        let mut values = vec![self.file.latest().clone(), self.file.working().clone()];
        values.dedup();
        if self.prefers_working {
            values.reverse();
        }
        let earlier = self.earlier.clone().filter(|it| !values.contains(it));
        values.extend(earlier);
        (values.remove(0), values)
    }

    fn record(&mut self, call: Call<'_>, value: T, result: &Result<Output, Error>) {
        if call.server == Server::Peer {
            return;
        }
        let is_latest = value == *self.file.latest();
        if result.is_ok() && !is_refusal(call.endpoint, result) {
            if value != *self.file.working() {
                self.earlier = Some(self.file.working().clone());
                self.file.confirm(value);
            }
        } else if call.is_health {
            // A client may hang instead of reporting a refusal, so the next probe uses the other value.
            self.prefers_working = is_latest;
        } else if is_latest && is_refusal(call.endpoint, result) {
            self.prefers_working = true;
        }
    }
}
