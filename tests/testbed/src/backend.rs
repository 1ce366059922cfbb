//! One database behind the test load balancer: whether it is in rotation (receives requests), its
//! idle connections and its requests in flight. `balancer` chooses the backend for each request.
//!
//! The aegis-updates daemon on the database's host drains it by responding to `/ready` with 503.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::StatusCode;

use crate::http_client;
use crate::http_client::Connection;

/// Longer than a busy daemon takes to respond, but short compared with the time that a production
/// drain allows a balancer to react.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The load generator has fewer clients than this, so more idle connections would never be used.
const IDLE_MAX: usize = 64;

/// The `host:port` addresses of a database and of its daemon's readiness endpoint.
#[derive(Debug, Clone)]
pub struct Address {
    pub name: String,
    pub database: String,
    pub readiness_endpoint: String,
}

/// A daemon's response to `/ready`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    NotReady,
}

/// The result of probing a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeResult {
    Reported(Readiness),
    /// The daemon returned neither 200 nor 503, so the database was probed directly.
    DaemonUnavailable {
        database_healthy: bool,
    },
}

/// A backend entering or leaving rotation, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationChange {
    pub in_rotation: bool,
    pub reason: &'static str,
}

#[derive(Debug, Default)]
struct Inner {
    in_rotation: bool,
    /// The daemon's most recent readiness response.
    last_readiness: Option<Readiness>,
    idle: Vec<Connection>,
}

/// The balancer's state for one database.
#[derive(Debug)]
pub struct Backend {
    pub address: Address,
    inner: Mutex<Inner>,
    in_flight: AtomicUsize,
}

/// A guard that counts one request as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlight<'a>(&'a AtomicUsize);

impl Backend {
    pub fn new(address: Address) -> Self {
        Self {
            address,
            inner: Mutex::default(),
            in_flight: AtomicUsize::new(0),
        }
    }

    pub fn in_rotation(&self) -> bool {
        self.inner().in_rotation
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    pub fn track_request(&self) -> InFlight<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight(&self.in_flight)
    }

    /// Returns the most recently used idle connection that is still open.
    pub fn take_idle(&self) -> Option<Connection> {
        let mut inner = self.inner();
        while let Some(connection) = inner.idle.pop() {
            if connection.is_open() {
                return Some(connection);
            }
        }
        None
    }

    /// Returns a connection to the pool, or closes it if the backend has left rotation.
    pub fn release(&self, connection: Connection) {
        let mut inner = self.inner();
        if inner.in_rotation && connection.is_open() && inner.idle.len() < IDLE_MAX {
            inner.idle.push(connection);
        }
    }

    /// Probes the daemon's `/ready`, and falls back to the database's `/health` if the daemon is
    /// unavailable.
    pub async fn probe(&self) -> ProbeResult {
        match http_client::get(&self.address.readiness_endpoint, "/ready", PROBE_TIMEOUT).await {
            Ok((StatusCode::OK, _)) => ProbeResult::Reported(Readiness::Ready),
            Ok((StatusCode::SERVICE_UNAVAILABLE, _)) => ProbeResult::Reported(Readiness::NotReady),
            Ok(_) | Err(_) => {
                let health =
                    http_client::get(&self.address.database, "/health", PROBE_TIMEOUT).await;
                ProbeResult::DaemonUnavailable {
                    database_healthy: matches!(health, Ok((StatusCode::OK, _))),
                }
            }
        }
    }

    /// Updates the rotation from a probe result and returns the change, if any.
    ///
    /// An unavailable daemon does not imply that its database is down. A drained backend stays
    /// drained, and any other backend follows the database's own health.
    ///
    /// Leaving rotation closes the idle connections. A connection in use is closed after its
    /// response.
    pub fn update_rotation(&self, result: ProbeResult) -> Option<RotationChange> {
        let mut inner = self.inner();
        if let ProbeResult::Reported(readiness) = result {
            inner.last_readiness = Some(readiness);
        }
        let (in_rotation, why) = match (result, inner.last_readiness) {
            (ProbeResult::Reported(Readiness::Ready), _) => (true, "its daemon says ready"),
            (ProbeResult::Reported(Readiness::NotReady), _) => (false, "its daemon says not ready"),
            (ProbeResult::DaemonUnavailable { .. }, Some(Readiness::NotReady)) => {
                (false, "not ready was its daemon's last word")
            }
            (
                ProbeResult::DaemonUnavailable {
                    database_healthy: true,
                },
                _,
            ) => (true, "the database itself answers"),
            (
                ProbeResult::DaemonUnavailable {
                    database_healthy: false,
                },
                _,
            ) => (false, "neither daemon nor database answers"),
        };
        if inner.in_rotation == in_rotation {
            return None;
        }
        inner.in_rotation = in_rotation;
        let closed = if in_rotation {
            Vec::new()
        } else {
            std::mem::take(&mut inner.idle)
        };
        // Release the lock before closing the sockets.
        drop(inner);
        drop(closed);
        Some(RotationChange {
            in_rotation,
            reason: why,
        })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend() -> Backend {
        let address = Address {
            name: "n1".to_owned(),
            database: "127.0.0.1:1".to_owned(),
            readiness_endpoint: "127.0.0.1:1".to_owned(),
        };
        Backend::new(address)
    }

    #[test]
    fn last_readiness_applies_after_daemon_dies() {
        let healthy = ProbeResult::DaemonUnavailable {
            database_healthy: true,
        };
        let unhealthy = ProbeResult::DaemonUnavailable {
            database_healthy: false,
        };

        let drained = backend();
        drained.update_rotation(ProbeResult::Reported(Readiness::Ready));
        drained.update_rotation(ProbeResult::Reported(Readiness::NotReady));
        assert_eq!(drained.update_rotation(healthy), None);
        assert!(
            !drained.in_rotation(),
            "a drained node stays out when its daemon dies"
        );

        let ready = backend();
        ready.update_rotation(ProbeResult::Reported(Readiness::Ready));
        assert_eq!(ready.update_rotation(healthy), None);
        assert!(
            ready.in_rotation(),
            "a ready node stays in when its daemon dies"
        );
        ready.update_rotation(unhealthy);
        assert!(
            !ready.in_rotation(),
            "a ready node leaves rotation when its database is down too"
        );
        ready.update_rotation(healthy);
        assert!(ready.in_rotation());
    }

    #[test]
    fn database_health_decides_without_readiness() {
        let backend = backend();
        assert_eq!(
            backend.update_rotation(ProbeResult::DaemonUnavailable {
                database_healthy: false
            }),
            None
        );
        let change = backend.update_rotation(ProbeResult::DaemonUnavailable {
            database_healthy: true,
        });
        assert_eq!(change.map(|change| change.in_rotation), Some(true));
    }
}
