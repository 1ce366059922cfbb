//! Finds what the service lacks for a planned restart. `process::relocation` describes the move off a
//! shared binary.

use aegis_updates_host_os::run_blocking;

use super::ExternalManager;
use crate::error::Error;
use crate::service::backend::ServiceStatus;
use crate::service::change::{ServiceChange, ServiceNeeds};
use crate::service::pm2;
use crate::service::relocation::{Relocation, describe_unmovable};
use crate::service::systemd::stop_guard::StopGuard;

impl ExternalManager {
    pub(super) async fn find_needs(&self) -> Result<ServiceNeeds, Error> {
        let Some(service) = self.backend.relocation() else {
            return Ok(ServiceNeeds::default());
        };
        let status = self.known_status().await?;
        Ok(ServiceNeeds {
            starts_shared: self.starts_shared(&status),
            stops_through_manager: !status.auto_restart,
            stop_guard: self.stop_guard(&service, &status),
            relocation: self.must_move(&service, &status).await?.then_some(service),
        })
    }

    fn stop_guard(&self, service: &Relocation, status: &ServiceStatus) -> Option<ServiceChange> {
        let (Relocation::Systemd { unit }, Some(guard)) = (service, status.missing_guard) else {
            return None;
        };
        let guard = match guard {
            _ if !self.stop_method.is_custom() => guard,
            // Only the daemon sends the configured signal, so that the database gets it once.
            StopGuard::StopCommand if self.backend.pending_cleanup().is_some() => return None,
            StopGuard::StopCommand => StopGuard::Wrapper,
            StopGuard::LongerTimeout if status.auto_restart => StopGuard::StartCondition,
            _ => guard,
        };
        let unit = unit.clone();
        Some(ServiceChange::GuardStop { unit, guard })
    }

    async fn must_move(&self, service: &Relocation, status: &ServiceStatus) -> Result<bool, Error> {
        if self.install.shared().is_none() {
            return Ok(false);
        }
        let program = status.program.as_deref();
        match service.clone() {
            _ if self.starts_shared(status) => Ok(true),
            _ if !program.is_some_and(|program| self.install.is_own(program)) => {
                let (cause, own) = (
                    describe_unmovable(program),
                    self.install.program().display(),
                );
                Err(Error::manager(
                    self.backend.name(),
                    format!("{cause}; make the service start {own}"),
                ))
            }
            Relocation::Systemd { .. } => Ok(false),
            Relocation::Pm2 { name, home } => {
                let install = self.install.clone();
                let is_saved = move || pm2::dump::has_left_shared(&home, &name, &install);
                Ok(!run_blocking(is_saved).await)
            }
        }
    }

    pub(super) async fn find_unsaved_start(&self) -> Option<ServiceChange> {
        let Relocation::Pm2 { name, home } = self.backend.relocation()? else {
            return None;
        };
        let app = pm2::App { name, home };
        run_blocking(move || {
            pm2::dump::is_saved_as_stopped(&app).then_some(ServiceChange::SaveStart(app))
        })
        .await
    }

    pub(super) fn starts_shared(&self, status: &ServiceStatus) -> bool {
        let program = status.program.as_deref();
        program.is_some_and(|program| self.install.is_shared(program))
    }
}
