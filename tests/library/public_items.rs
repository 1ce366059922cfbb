//! Uses every library item that the previous release's manual shows, so that breaking one is a
//! compile error. The manual is `docs/reference/rust-library.md`, the guides, `examples/` and the
//! rustdoc examples. Types may gain fields and variants, unless an example builds them from a literal.
//!
//! Only the test of the exit codes runs.

#![allow(dead_code)]

use std::error::Error as StdError;
use std::path::Path;
use std::time::Duration;

/// Returns a value of whichever type the callee expects.
fn any<T>() -> T {
    unreachable!("this function is only compiled")
}

/// Requires that a value has these public fields.
macro_rules! fields {
    ($value:expr => $($field:ident)*) => {{
        let value = &$value;
        $(let _ = &value.$field;)*
    }};
}

mod orchestrator {
    use aegis_updates::orchestrator::options::{OnNodeFailure, PlanKind};
    use aegis_updates::orchestrator::{
        ClusterNode, Connection, Error, PlanOptions, UpdateOrchestrator,
    };
    use aegis_updates::rollback::{rollback_node, rollback_nodes};
    use aegis_updates::version::{VERSION, cluster_versions};

    use super::*;

    async fn connect(ca_pem: &[u8]) -> Result<(), Box<dyn StdError>> {
        let _ = UpdateOrchestrator::new("binary", "data_dir");
        let _: Connection = Connection::member("url", "token", Some(ca_pem))?;
        let connection = Connection::members(["url"], "token", None)?;
        let orchestrator = UpdateOrchestrator::connect(connection).require_quorum();
        let status = orchestrator.cluster_status().await?;
        fields!(status => term members quorum_size served_by);
        let _: (bool, Vec<ClusterNode>) = (status.has_quorum(), status.nodes());
        let _: (Option<String>, Option<Duration>) = (status.leader, status.stale);
        let Error { code, detail, .. } = any();
        let _: [String; 2] = [code, detail];
        Ok(())
    }

    async fn create(orchestrator: UpdateOrchestrator) -> Result<(), Error> {
        let orchestrator = orchestrator.canary(1).soak(Duration::ZERO).window("window");
        let orchestrator = orchestrator.accept_loss("vault").skip_rehearsal();
        let node = ClusterNode {
            node_id: String::new(),
            name: String::new(),
            address: String::new(),
            is_leader: false,
        };
        let plan = orchestrator.create_plan("version", "url", "sha256", vec![node.clone()])?;
        fields!(orchestrator.get_plan(&plan.id)? => status node_statuses);
        let from_file = orchestrator.create_plan_from_file("version", "file", vec![node]);
        let _: String = from_file.await?.id;

        let mut options = PlanOptions::default();
        options.kind = PlanKind::Drain;
        options.version = Some("0.2.6".into());
        options.file = Some("file".into());
        options.allow_downtime = true;
        options.allow_downgrade = true;
        options.rehearse_only = true;
        options.canary = Some(1);
        options.on_node_failure = Some(OnNodeFailure::Pause);
        options.deadlines.soak = Some(Duration::ZERO);
        // The manual promises every option of `POST /plan`, under the same name.
        fields!(options =>
            binary_url sha256 archive_sha256 nodes scope labels ttl allow_drift accept_loss skip_rehearsal
            back_up_data irreversible snapshot restore_copy max_unavailable min_available order window hard_fork hooks
            on_unreachable on_quorum_loss on_handoff_failure unreachable_after progress_deadline rollback_deadline
            rollback_notice
        );
        fields!(options.deadlines =>
            staging drain_grace drain in_flight flush backup stop start verify rejoin ready_settle health_grace
            health_interval health_timeout health_successes staging_retries restart_retries
        );
        let plan = orchestrator.create_plan_with(&options).await?;
        orchestrator.execute_plan(&plan.id).await
    }

    async fn control(orchestrator: &UpdateOrchestrator, key_file: &Path) -> Result<(), Error> {
        let _: Vec<_> = orchestrator.list_plans().await?;
        let report = orchestrator.plan_report("id").await?;
        fields!(report => detail approved_by approvals_needed stale);
        fields!(report.findings[0] => node message);
        orchestrator.approve_plan(&report, key_file).await?;
        orchestrator.pause_plan("id").await?;
        orchestrator.resume_plan("id").await?;
        orchestrator.resume_plan_forward("id").await?;
        orchestrator.retry_node("id", "node").await?;
        orchestrator.skip_node("id", "node").await?;
        orchestrator.cancel_plan("id").await?;
        let id: String = orchestrator.roll_back_plan("id").await?;
        rollback_node(orchestrator, &id, any::<&ClusterNode>()).await?;
        rollback_nodes(orchestrator, &id, any::<&[ClusterNode]>()).await?;
        orchestrator.wait_for_plan(&id).await
    }

    async fn versions() -> Result<&'static str, Error> {
        for node in cluster_versions().await?.nodes {
            let _: (String, Option<String>) = (node.name, node.version);
        }
        Ok(VERSION)
    }
}

/// `crate::maintenance` compiles the published examples, which use more items.
mod maintenance {
    use aegis_updates::maintenance::{
        ActivationDecision, ActivationScope, ActiveUpgrade, AuthorityId, CacheConfig,
        CompatibilityClass, Epoch, Error, FailureClass, InFlightIncompatibilityAction,
        MaintenanceService, MaintenanceServiceConfig, OTAConfig, OtaManager, OtaPolicyEvaluator,
        Residency, RollbackPreference, SnapshotConfig, Transition,
    };
    use aegis_updates::orchestrator::Connection;

    use super::*;

    async fn snapshots_and_cache(connection: Connection) -> Result<(), Box<dyn StdError>> {
        let service = MaintenanceService::new(MaintenanceServiceConfig {
            snapshot: SnapshotConfig {
                proposal_timeout: Duration::ZERO,
                approval_timeout: Duration::ZERO,
                max_proposals: 1,
            },
            ota: OTAConfig::default(),
            cache: CacheConfig::default(),
        })?;
        let service = service.with_connection(connection);
        let epoch = Epoch::new(service.snapshot_status().await?.last_snapshot_epoch.get());
        let digest = service.get_current_state().await?.compute_digest();
        let authority = AuthorityId::new("name");
        service.propose_snapshot(authority, epoch, digest).await?;
        service.approve_snapshot("id").await?;
        service.commit_snapshot().await?;
        fields!(service.capture_snapshot().await? => epoch state_digest members);
        service.cache_set("key", Vec::new(), epoch).await?;
        let _: Option<Vec<u8>> = service.get_cached("key").await?;
        let _: bool = service.is_cache_valid("key", epoch).await?;
        Ok(service.invalidate_cache_keys(Vec::new(), epoch).await?)
    }

    async fn roll(manager: &OtaManager, scope: &ActivationScope) -> Result<bool, Error> {
        let evaluator = OtaPolicyEvaluator::new();
        let _ = evaluator.evaluate_activation(any(), any());
        let report = evaluator.evaluate_in_cluster(manager, scope).await?;
        fields!(report => policy_reasons plan_blockers);
        let _ = [
            report.decision,
            ActivationDecision::Allow,
            ActivationDecision::Defer,
            ActivationDecision::Deny,
        ];
        let _: bool = manager.config.soft_fork_auto_activate;
        let plan = manager.begin_scoped_cutover(scope, InFlightIncompatibilityAction::Drain, false);
        Ok(plan.await?.partition_required)
    }

    async fn follow(service: &MaintenanceService, scope: &ActivationScope) -> Result<(), Error> {
        let upgrades: Vec<ActiveUpgrade> = service.upgrade_status().await?.active_upgrades;
        fields!(upgrades[0] => version ready_count total_devices threshold);
        fields!(service.upgrade_progress().await?[0] => plan started ready_count threshold approvals);
        let status = service.scope_status(scope).await?;
        let _: Option<String> = status.plan;
        let _ = [status.transition, Transition::Idle];
        let _ = [
            status.residency,
            Residency::LegacyOnly,
            Residency::Coexisting,
            Residency::TargetOnly,
        ];
        let _ = [
            service.compatibility_class("id").await?,
            CompatibilityClass::SoftFork,
            CompatibilityClass::HardFork,
        ];
        let _ = [
            service.rollback_preference("id").await?,
            RollbackPreference::Automatic,
            RollbackPreference::Manual,
        ];
        let _ = [
            service.failure_class("id").await?,
            Some(FailureClass::HealthGateFailed),
            Some(FailureClass::ReleaseRevoked),
        ];
        Ok(())
    }
}

mod without_daemon {
    use aegis_updates::binary::{
        Applied, BinaryError, Digest, apply_binary, backup_current_binary, download_binary,
        prepare, stage_binary, verify_sha256,
    };
    use aegis_updates::health::{
        HealthCheck, HealthError, HealthSample, check_node_health, wait_for_healthy,
    };
    use aegis_updates::rollback::restore_backup;

    use super::*;

    async fn install(path: &Path, digest: &Digest) -> Result<Applied, BinaryError> {
        download_binary(any(), "url", path, digest, any()).await?;
        verify_sha256(path, digest).await?;
        let staged = stage_binary(path, digest).await?;
        backup_current_binary(any(), path).await?;
        let _: Applied = apply_binary(&prepare(&staged.path, path, digest).await?).await?;
        restore_backup(path, path, digest).await
    }

    async fn probe(url: String) -> Result<HealthSample, HealthError> {
        let check = HealthCheck::new(url);
        let _: HealthSample = check_node_health(&check).await;
        wait_for_healthy(&check, Some("0.3.0")).await
    }
}

mod embedding {
    use std::process::ExitCode;

    use aegis_updates::cli::exit::{Failure, HELP};
    use aegis_updates::cli::{self, Cli, ConfigVerb, Exit};
    use aegis_updates::config::{self, Config, check, database, environment, example, load};
    use aegis_updates::daemon::{self, Options, init, serve};

    use super::*;

    async fn command_line(verb: &ConfigVerb) -> ExitCode {
        let parsed = Cli::read();
        let _: Exit = cli::run(parsed.globals, parsed.verb).await;
        let _: Exit = config::command::run(verb, |_config| Vec::new());
        let _ = [Failure::usage("message"), Failure::Usage(String::new())];
        daemon::command::run(Cli::read()).await.into()
    }

    async fn single_commands(path: &Path, globals: &cli::Globals) -> [Exit; 4] {
        [
            daemon::command::init(path, globals),
            daemon::command::join(path, path, globals).await,
            daemon::command::run_database(path).await,
            daemon::command::serve(any()).await,
        ]
    }

    async fn first_start(path: &Path, options: Options) -> Result<(), Box<dyn StdError>> {
        let config: Config = load::load(path, std::env::vars())?;
        let table: &database::Database = &config.database;
        let _: &Path = &table.install_path;
        let _: bool = check::check(&config).is_empty();
        let _: bool = environment::parse(example::EXAMPLE).is_ok();
        let _: String = init(&config, None)?.identity.cluster;
        Ok(serve(config, options).await?)
    }

    macro_rules! exit_codes {
        ($($variant:ident = $code:literal),*) => {
            $(const _: () = assert!(Exit::$variant as u8 == $code);)*

            #[test]
            fn help_lists_every_exit_code() {
                // Stops compiling when a code is added, until it is listed here too.
                let _ = |exit: Exit| match exit { $(Exit::$variant => (),)* };
                $(assert!(HELP.contains(concat!("\n  ", $code, " ")), "{}", $code);)*
            }
        };
    }

    exit_codes! {
        Reached = 0, Internal = 1, Usage = 2, Refused = 3, NotAllowed = 4, Unavailable = 5, StillRunning = 6,
        OutcomeUnknown = 7, PlanFailed = 10, RolledBack = 11, Cancelled = 12, NeedsOperator = 13, Storage = 70,
        Configuration = 78
    }
}
