//! Checks the `Host` header of browser requests, to prevent DNS rebinding.
//!
//! An attacker can point their own hostname at this daemon's address, which would give their page
//! the same origin as the daemon's. Clients that send a bearer token may use any hostname.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};

use crate::http::call::truncate_input;
use crate::http::error::Problem;
use crate::http::error_kind::Kind;

/// The hostnames under which a browser may reach this daemon.
#[derive(Debug, Clone)]
pub enum AllowedHosts {
    /// Any hostname. With TLS, the browser checks it against the certificate.
    CheckedByTls,
    /// These hostnames, `localhost` and any IP address, none of which an attacker can rebind.
    Listed(Vec<String>),
}

impl AllowedHosts {
    /// Checks the `Host` header. The port is ignored, because a tunnel uses its own. A request
    /// without the header passes, because every browser sends it.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let (Self::Listed(listed), Some(header_value)) = (self, headers.get(header::HOST)) else {
            return Ok(());
        };
        let host = Authority::try_from(header_value.as_bytes()).ok();
        let name = host.as_ref().map_or("", Authority::host);
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let mut allowed_name = listed.iter().map(String::as_str).chain(["localhost"]);
        if is_address || allowed_name.any(|allowed_name| allowed_name.eq_ignore_ascii_case(name)) {
            return Ok(());
        }
        let message = format!(
            "hostname `{}` is not allowed for this daemon",
            truncate_input(name)
        );
        Err(Kind::UnknownHost.problem(message))
    }
}
