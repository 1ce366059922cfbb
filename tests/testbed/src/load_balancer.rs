//! The interface that lets a scenario run behind either the built-in balancer or an external one
//! such as HAProxy.

use std::net::SocketAddr;

use super::balancer::{Balancer, Event};

/// A load balancer between the clients and the databases. Each implementation has its own way of
/// checking readiness.
pub trait LoadBalancer: std::fmt::Debug + Send {
    fn address(&self) -> SocketAddr;

    /// Returns the names of the backends that currently receive requests.
    fn in_rotation(&self) -> Vec<String>;

    /// Returns all backend events so far, oldest first.
    fn events(&self) -> Vec<Event>;
}

impl LoadBalancer for Balancer {
    fn address(&self) -> SocketAddr {
        self.address()
    }

    fn in_rotation(&self) -> Vec<String> {
        self.in_rotation()
    }

    fn events(&self) -> Vec<Event> {
        self.events()
    }
}
