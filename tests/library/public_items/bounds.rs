//! The released bounds of every generic function, including `impl Trait` arguments.
//!
//! A call with `&str` compiles under many bounds. Each argument here has only the released bound, so tightening or
//! replacing that bound is a compile error. Do not add a bound to make this file compile.

use aegis_updates::binary::{FetchConfig, Install, Origins, prepare};
use aegis_updates::cli::exit::Failure;
use aegis_updates::cli::say;
use aegis_updates::config::load;
use aegis_updates::health::{HealthCheck, HealthSample};
use aegis_updates::maintenance::{AuthorityId, MaintenanceService, OtaManager};
use aegis_updates::orchestrator::{Connection, UpdateOrchestrator};

use super::*;

fn strings<T: Into<String>>() {
    let _ = AuthorityId::new(any::<T>());
    let _ = HealthCheck::new(any::<T>());
    let _ = HealthSample::unhealthy(any::<T>());
    let _ = MaintenanceService::ota(any(), any::<T>());
    let _ = OtaManager::new(any::<T>(), any());
    let _ = UpdateOrchestrator::accept_loss(any(), any::<T>());
    let _ = UpdateOrchestrator::window(any(), any::<T>());
}

fn messages<T: Display>() {
    // Up to 0.3.0 the bound was `Into<String>`. See docs/reference/older-builds.md.
    let _ = Failure::usage(any::<T>());
    say::error(any::<T>());
}

fn variables<T: IntoIterator<Item = (String, String)>>() {
    let _ = load::load(any(), any::<T>());
    let _ = load::parse("text", "source", any::<T>());
}

fn paths(binary: impl Into<PathBuf>, data_dir: impl Into<PathBuf>) {
    let _ = UpdateOrchestrator::new(binary, data_dir);
}

fn origins<T: AsRef<str>>(entries: impl IntoIterator<Item = T>) {
    let _ = Origins::parse::<T>(entries);
}

fn members<T: AsRef<str>>(urls: impl IntoIterator<Item = T>) {
    let _ = Connection::members(urls, "token", None);
}

async fn upload(file: impl AsRef<Path>) {
    let _ = UpdateOrchestrator::create_plan_from_file(any(), "version", file, any()).await;
}

fn proxies(lookup_env: impl Fn(&str) -> Option<String>) {
    let _ = FetchConfig::proxies(any(), lookup_env);
}

async fn installation(install: impl Into<Install>) {
    let _ = prepare(any(), install, any()).await;
}
