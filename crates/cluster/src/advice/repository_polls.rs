//! Reports that the leader cannot follow the release repository, so that a revocation would go
//! unnoticed.

use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::text::plain_text;
use aegis_updates_model::releases::repository::{Repository, Versions};

use super::wait::{Wait, WaitKind};

/// Fewer consecutive failures may be a restart of the web server.
const LASTING_FAILURES: u32 = 3;

/// Why a poll left the cluster without the repository's current metadata.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The download or its verification failed.
    #[error("{0}")]
    Unreadable(String),
    #[error("{0}")]
    TooLarge(String),
    #[error("it serves older metadata than the cluster has")]
    Outdated,
    #[error("its metadata was not stored: {0}")]
    NotStored(String),
}

/// Consecutive failed polls. They stop counting when the repository or its stored metadata changes.
#[derive(Debug, Clone)]
pub struct Failures {
    url: String,
    versions: Versions,
    count: u32,
    /// The cause of the latest failure.
    pub cause: Cause,
}

impl Failures {
    /// Adds a failed poll of `repository` to the `earlier` ones.
    pub fn after(earlier: Option<Self>, repository: &Repository, cause: Cause) -> Self {
        let earlier = earlier.filter(|it| it.applies_to(repository));
        Self {
            url: repository.url.clone(),
            versions: repository.metadata.versions,
            count: earlier.map_or(1, |it| it.count.saturating_add(1)),
            cause,
        }
    }

    fn applies_to(&self, repository: &Repository) -> bool {
        self.url == repository.url && self.versions == repository.metadata.versions
    }

    /// Reports failures that last. A cluster that imports its metadata expects them, so it only gets
    /// a reminder.
    pub fn wait(&self, repository: &Repository) -> Option<Wait> {
        if self.count < LASTING_FAILURES || !self.applies_to(repository) {
            return None;
        }
        let wait = |kind, detail: String| {
            Wait::new(kind, "repository_not_followed", None, plain_text(&detail))
        };
        let url = redact_url(&self.url);
        let cause = &self.cause;
        let detail = format!(
            "the leader cannot follow the release repository {url}, and misses its revocations: {cause}"
        );
        let alarm =
            wait(WaitKind::NeedsPerson, detail).then("the leader tries again within a minute");
        Some(match cause {
            Cause::TooLarge(_) => alarm.help(
                "for the publisher, for each old release, before publishing again",
                "aegis-updates release remove DIRECTORY VERSION --key FILE",
            ),
            Cause::NotStored(_) => alarm,
            Cause::Unreadable(_) | Cause::Outdated if repository.metadata.is_imported => {
                let detail = format!(
                    "the leader cannot follow the release repository {url}, so revocations arrive only with an import"
                );
                wait(WaitKind::Offer, detail).help(
                    "to import a newer copy",
                    "aegis-updates release archive import COPY",
                )
            }
            Cause::Outdated => alarm.help(
                "for the publisher, from the newest copy of the repository",
                "aegis-updates release publish DIRECTORY DESTINATION",
            ),
            Cause::Unreadable(_) => alarm
                .help(
                    "if the repository has moved",
                    "aegis-updates release trust ROOT --at URL",
                )
                .help(
                    "if the hosts are meant to be offline",
                    "aegis-updates release trust ROOT --at URL --copy COPY",
                ),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use aegis_updates_model::releases::repository::Metadata;

    use super::*;

    fn repository(is_imported: bool) -> Repository {
        Repository {
            url: "https://ok.example/releases".to_owned(),
            product: "aegis-server".to_owned(),
            root: String::new(),
            metadata: Metadata {
                is_imported,
                ..Metadata::default()
            },
            window: None,
            cohorts: BTreeSet::new(),
        }
    }

    fn fail(times: u32, repository: &Repository, cause: &Cause) -> Failures {
        let add = |earlier, _| Some(Failures::after(earlier, repository, cause.clone()));
        (0..times).fold(None, add).unwrap()
    }

    #[test]
    fn every_lasting_cause_is_reported() {
        for (cause, kind_if_imported) in [
            (Cause::Unreadable("refused".to_owned()), WaitKind::Offer),
            (Cause::Outdated, WaitKind::Offer),
            (Cause::TooLarge("17 MiB".to_owned()), WaitKind::NeedsPerson),
            (Cause::NotStored("full".to_owned()), WaitKind::NeedsPerson),
        ] {
            let online = repository(false);
            assert_eq!(fail(2, &online, &cause).wait(&online), None);
            let failures = fail(3, &online, &cause);
            let wait = failures.wait(&online).unwrap();
            assert_eq!(wait.kind, WaitKind::NeedsPerson);
            assert!(wait.detail.ends_with(&cause.to_string()), "{wait:?}");
            let wait = failures.wait(&repository(true)).unwrap();
            assert_eq!(wait.kind, kind_if_imported);
        }
    }

    #[test]
    fn newer_metadata_resets_the_failures() {
        let mut repository = repository(false);
        let failures = fail(3, &repository, &Cause::Outdated);
        repository.metadata.versions.timestamp += 1;
        assert_eq!(failures.wait(&repository), None);
        let failures = Failures::after(Some(failures), &repository, Cause::Outdated);
        assert_eq!(failures.wait(&repository), None);
    }
}
