//! Decides what `status`, `doctor` and the metrics report about the expiry of this host's
//! certificates. All inputs are local, because an expiry can end the quorum.

use std::time::{SystemTime, UNIX_EPOCH};

use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_cluster::advice::daemon_unit::UnitAction;
use aegis_updates_cluster::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_raft::pki::{self, Credentials};

const WARNING_PERIOD_MS: u64 = 30 * 86_400_000;
const ROTATE: &str = "aegis-updates cluster rotate-ca";

/// When each certificate expires, in Unix milliseconds. A chain expires with its earliest one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Expiries {
    ca: Option<u64>,
    member: Option<u64>,
    api: Option<u64>,
}

impl Expiries {
    pub(crate) fn new(credentials: Option<&Credentials>, api: Option<SystemTime>) -> Self {
        let expiry = |pem: &str| pki::earliest_expiry(pem).map(unix_ms);
        Self {
            ca: credentials.and_then(|credentials| expiry(&credentials.authority_pem)),
            member: credentials.and_then(|credentials| expiry(&credentials.certificate_pem)),
            api: api.map(unix_ms),
        }
    }

    /// Returns the known expiry times with their metric labels.
    pub(crate) fn by_label(self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = [("ca", self.ca), ("member", self.member), ("api", self.api)];
        all.into_iter()
            .filter_map(|(label, at_ms)| Some((label, at_ms?)))
    }

    /// Returns whether the other members refuse new connections with this one.
    pub(crate) fn is_member_expired(self, now_ms: u64) -> bool {
        self.member.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns one warning for each certificate that an operator must replace within 30 days.
    pub(crate) fn warnings(self, now_ms: u64) -> Vec<Wait> {
        let mut waits = Vec::new();
        if let Some(wait) = warning("the cluster's CA certificate", self.ca, now_ms) {
            waits.push(if wait.kind == WaitKind::NeedsPerson {
                wait.help_unit(
                    "to reconnect the members, once on every host",
                    UnitAction::Restart,
                )
                .help("then, to replace the CA", ROTATE)
            } else {
                wait.help("to replace it before the quorum is lost", ROTATE)
            });
        }
        // A member's certificate normally expires with the CA, and can also be the API's.
        let member = self
            .member
            .filter(|at_ms| self.ca.is_none_or(|ca| *at_ms < ca));
        if let Some(wait) = warning("this member's certificate", member, now_ms) {
            waits.push(if wait.kind == WaitKind::NeedsPerson {
                wait.help_unit("to renew it, on its host", UnitAction::Restart)
            } else {
                wait.then("it is renewed automatically when a voter is reachable")
            });
        }
        let api = self.api.filter(|_| self.api != self.member);
        if let Some(wait) = warning("this member's API certificate", api, now_ms) {
            waits.push(wait.then(
                "the daemon loads renewed tls.certificate and tls.key files within a minute",
            ));
        }
        waits
    }

    /// Adds the warnings to a summary. Only an expired certificate changes the verdict.
    pub(crate) fn annotate(self, mut summary: Summary, now_ms: u64) -> Summary {
        let (mut waits, upcoming): (Vec<Wait>, Vec<Wait>) = self
            .warnings(now_ms)
            .into_iter()
            .partition(|wait| wait.kind == WaitKind::NeedsPerson);
        if let Some(Wait { detail, .. }) = waits.first() {
            match summary.verdict {
                Verdict::NoQuorum if self.is_member_expired(now_ms) => {
                    summary.headline = format!("{detail}; this does not stop any database");
                    // The usual advice does not help, and `cluster recover` cannot be undone.
                    for wait in &mut summary.waits {
                        if wait.code == "no_quorum" {
                            wait.help.clear();
                        }
                    }
                }
                Verdict::NoQuorum | Verdict::Attention => {}
                _ => {
                    summary.verdict = Verdict::Attention;
                    summary.headline.clone_from(detail);
                }
            }
        }
        // Conditions that already needed an operator stay first, because the headline names one.
        let is_urgent = |wait: &&Wait| wait.kind == WaitKind::NeedsPerson;
        let urgent = summary.waits.iter().take_while(is_urgent).count();
        waits.extend(summary.waits.split_off(urgent));
        summary.waits.extend(waits.into_iter().chain(upcoming));
        summary
    }
}

fn warning(name: &str, at_ms: Option<u64>, now_ms: u64) -> Option<Wait> {
    let at_ms = at_ms.filter(|at_ms| at_ms.saturating_sub(now_ms) <= WARNING_PERIOD_MS)?;
    let duration = format_duration(at_ms.abs_diff(now_ms));
    Some(if at_ms <= now_ms {
        let detail = format!("{name} expired {duration} ago (see docs/runbooks/no-quorum.md)");
        Wait::new(WaitKind::NeedsPerson, "certificate_expired", None, detail)
    } else {
        let detail = format!("{name} expires in {duration}");
        Wait::new(WaitKind::Offer, "certificate_expiring", None, detail)
    })
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Annotates a summary on day 100, given the days on which the certificates expire.
    fn status(verdict: Verdict, days: [u64; 3]) -> Summary {
        let [ca, member, api] = days.map(|day| Some(day * DAY_MS));
        let summary = Summary {
            cluster: String::new(),
            verdict,
            headline: String::new(),
            progress: None,
            beside: Vec::new(),
            nodes: Vec::new(),
            waits: Vec::new(),
            newest_update: None,
            not_begun: None,
            stale_ms: None,
        };
        Expiries { ca, member, api }.annotate(summary, 100 * DAY_MS)
    }

    #[test]
    fn each_cause_is_reported_once_from_thirty_days_before() {
        assert!(status(Verdict::Ok, [131; 3]).waits.is_empty());
        for (days, text, verdict) in [
            ([130; 3], "CA certificate expires in 30 d", Verdict::Ok),
            (
                [900, 102, 102],
                "member's certificate expires in 2 d",
                Verdict::Ok,
            ),
            (
                [900, 900, 101],
                "API certificate expires in 1 d",
                Verdict::Ok,
            ),
            (
                [900, 900, 100],
                "API certificate expired",
                Verdict::Attention,
            ),
            (
                [99, 107, 107],
                "CA certificate expired 1 d ago",
                Verdict::Attention,
            ),
        ] {
            let summary = status(Verdict::Ok, days);
            assert_eq!((summary.verdict, summary.waits.len()), (verdict, 1));
            assert!(summary.waits[0].detail.contains(text), "{summary:?}");
        }
    }

    #[test]
    fn lost_quorum_is_attributed_to_the_ca_but_not_to_the_api_certificate() {
        let headline = |days| status(Verdict::NoQuorum, days).headline;
        assert!(headline([99; 3]).contains("CA certificate expired"));
        assert_eq!(headline([900, 900, 99]), "");
    }
}
