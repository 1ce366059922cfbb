//! Finds the data of an Aegis node that the data checks do not protect. Those checks count the records
//! before and after a restart, so they miss whatever cannot be counted. A plan tells the operator about
//! such data in a `Finding`.
//!
//! A *survey* is the root helper's examination of the data directory. A file is *unclaimed* if it belongs to
//! no known model.

use aegis_updates_host_database::aegis::{OLD_SECRETS, Survey};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::Finding;

use crate::protection::session::Session;

impl Session<'_> {
    /// Returns up to two findings: the kinds of data that Aegis loses at every restart, and the files whose
    /// records cannot be counted. Returns none for a database other than Aegis.
    pub(in crate::protection) async fn find_unprotected(&self) -> Vec<Finding> {
        let Ok(aegis) = self.site.adapter.as_aegis() else {
            return Vec::new();
        };
        let (mut forgotten_kinds, survey) =
            tokio::join!(aegis.forgotten(self.site.carries_secrets), self.survey());
        // The daemon keeps Aegis's secrets across a restart by exporting them, but without their old
        // versions, so `forgotten_kinds` may list `OLD_SECRETS`. If the key of the vault (the secret store)
        // is on disk, Aegis itself keeps the secrets, and their old versions are not lost.
        if matches!(&survey, Ok(Some(it)) if it.has_vault_key) {
            forgotten_kinds.retain(|kind| kind != OLD_SECRETS);
        }
        let mut findings = Vec::new();
        if !forgotten_kinds.is_empty() {
            findings.push(Finding::Forgotten(forgotten_kinds));
        }
        findings.extend(find_unclaimed(survey));
        findings
    }
}

/// Returns a finding that names the unclaimed files, and the SQL files whose format the survey cannot
/// read, because they may hold tables that were never counted. A failed survey is a finding too, because
/// the operator would otherwise assume that no such files exist.
fn find_unclaimed(survey: Result<Option<Survey>, DataError>) -> Option<Finding> {
    match survey {
        Ok(survey) => {
            let survey = survey?;
            let mut files = survey.unclaimed.clone();
            files.extend(survey.unnamed_tables());
            (!files.is_empty()).then_some(Finding::Unclaimed(files))
        }
        Err(why) => Some(Finding::NotSurveyed(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_survey_is_reported_and_empty_one_is_not() {
        let why = DataError::failed("the helper was killed");
        assert_eq!(
            find_unclaimed(Err(why.clone())),
            Some(Finding::NotSurveyed(why))
        );
        assert_eq!(find_unclaimed(Ok(Some(Survey::default()))), None);
        assert_eq!(find_unclaimed(Ok(None)), None);
    }
}
