//! Under which names a browser may reach this daemon. Anybody can point a name of their own at its address (DNS
//! rebinding), and their page would then be of the same origin as ours. Programs that send a token may use any name.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};

use crate::http::call::clipped;
use crate::http::error::Problem;
use crate::http::kind::Kind;

#[derive(Debug, Clone)]
pub enum Names {
    /// Over TLS the browser itself holds the name against the certificate.
    Certified,
    /// These, `localhost`, and any IP address: no stranger can have those lead here.
    Listed(Vec<String>),
}

impl Names {
    /// The port does not count, since a tunnel has its own. Every browser sends `Host`.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let (Self::Listed(listed), Some(given)) = (self, headers.get(header::HOST)) else {
            return Ok(());
        };
        let host = Authority::try_from(given.as_bytes()).ok();
        let name = host.as_ref().map_or("", Authority::host);
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let mut known = listed.iter().map(String::as_str).chain(["localhost"]);
        if is_address || known.any(|known| known.eq_ignore_ascii_case(name)) {
            return Ok(());
        }
        let what = format!(
            "hostname `{}` is not allowed for this daemon",
            clipped(name)
        );
        Err(Kind::UnknownHost.problem(what))
    }
}
