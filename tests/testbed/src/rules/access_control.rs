//! Checks invariant I23 on a trace: a request without the required role changes nothing, and no
//! secret leaks.
//!
//! The `secrets` module produces the events. It searches logs, stores and responses for secrets,
//! and tries to create tokens without the admin role.

use crate::trace::{Trace, TraceEvent};

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations = Vec::new();
    // Every searched location must be readable and free of secrets.
    for event in &trace.events {
        let TraceEvent::SecretSearch {
            place,
            bytes,
            found,
        } = event
        else {
            continue;
        };
        if *bytes == 0 {
            violations.push(format!("{place} could not be searched"));
        }
        violations.extend(
            found
                .iter()
                .map(|secret| format!("{place} contains {secret}")),
        );
    }
    // An unauthorized request must not have created its token.
    let created = trace.tokens();
    for (token, status) in trace.token_requests() {
        let unauthorized = token.starts_with(UNAUTHORIZED_PREFIX) || matches!(status, 401 | 403);
        if unauthorized && created.contains(token) {
            violations.push(format!(
                "{token} was created for an unauthorized caller (HTTP {status})"
            ));
        }
    }
    violations
}

/// The name prefix of tokens that tests request without the admin role.
pub const UNAUTHORIZED_PREFIX: &str = "intruder";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{token_created, valid_trace};

    #[test]
    fn detects_leaked_secret_and_unauthorized_write() {
        let search_event = |bytes, found: &[&str]| TraceEvent::SecretSearch {
            place: "a log".to_owned(),
            bytes,
            found: found.iter().map(ToString::to_string).collect(),
        };
        let token_request = |token: &str, status| TraceEvent::TokenRequested {
            token: token.to_owned(),
            status,
        };
        for (extra_events, expected_count) in [
            (
                vec![
                    search_event(10, &[]),
                    token_request(UNAUTHORIZED_PREFIX, 403),
                ],
                0,
            ),
            (vec![search_event(10, &["a token"])], 1),
            (vec![search_event(0, &[])], 1),
            (vec![token_request("t", 403), token_created(50, "t")], 1),
            (
                vec![
                    token_request(UNAUTHORIZED_PREFIX, 201),
                    token_created(50, UNAUTHORIZED_PREFIX),
                ],
                1,
            ),
        ] {
            let mut trace = valid_trace();
            trace.events.extend(extra_events.clone());
            assert_eq!(check(&trace).len(), expected_count, "{extra_events:?}");
        }
    }
}
