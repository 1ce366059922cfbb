//! The aegis-updates daemon, which runs on every database host and performs rolling updates.
//!
//! - `config`: the configuration file.
//! - `daemon`: opens the Raft store and starts everything else.
//! - `control`: connects the `cluster` crate's state machines to Raft and to the other members.
//! - `http`, `metrics` and `dashboard`: the HTTP API, the metrics endpoint and the web page.
//! - `migration`: converts data that an earlier release stored.

// Without `testing`, the items that only it exports are unreachable.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]

mod control;
mod daemon;
mod dashboard;
mod http;
mod metrics;
mod migration;

// The configuration file. The root crate lists the part of it that is stable.
pub mod config;

// Running the daemon.
pub use self::daemon::host::{
    Error as HostError, adapter as build_adapter, problems as host_problems,
};
pub use self::daemon::systemd_unit::{DaemonUnit, config_flag};
pub use self::daemon::{
    DataDirectory, EXIT_CONFIGURATION, EXIT_STORAGE, Error as DaemonError, Identity,
    Options as ServeOptions, serve, supervisor_settings,
};

// The jobs that the daemon runs in processes of their own.
pub use self::daemon::data_helper::run as run_data_helper;
pub use self::daemon::shutdown_export::{
    CHECK as EXPORT_CHECK, is_pending as is_export_pending, run as run_shutdown_export,
};

/// Finding a running database, and writing its configuration.
pub mod adopt {
    pub use crate::daemon::adopt::credentials::{
        configure as configure_credentials, default_path as default_credentials_path,
        write as write_credentials,
    };
    pub use crate::daemon::adopt::{
        AdoptOptions, Adoption, DetectedNode, GeneratedConfig, OtherHost, adopt, describe_split,
        find_daemons, installed_configs, installed_paths, write_binary_paths,
    };
}

/// Testing the daemon's login to the database.
pub mod login {
    pub use crate::daemon::login::{Access, Inconclusive, Rejection, adopt_command, test};
}

/// Forming, joining and recovering a cluster.
pub mod bootstrap {
    pub use crate::daemon::bootstrap::{Error, current_membership, founded_here, wall_now};
    pub use crate::daemon::join_checks::is_address_error;
    pub use crate::daemon::recover::Survivor;
    pub use crate::daemon::{Formed, init, join};
}

/// Checking a host for problems.
pub mod doctor {
    pub use crate::daemon::doctor::{
        ADMIN_TOKEN_PATH, check_clock, check_removal, is_admin_token_valid, is_daemon_running,
        is_in_daemon_sandbox, is_restarting, local_peer_warnings, peer_warnings, run_checks,
        secret_warnings, warnings,
    };
}

/// Taking a host out of the cluster.
pub mod leave {
    pub use crate::daemon::leave::{
        describe, describe_steps, hand_back, leave, supervision_warning, unacknowledged_losses,
        unimported_export,
    };
}

/// What only the tests of other crates use.
#[cfg(feature = "testing")]
pub mod testing {
    /// The messages between members.
    pub mod wire {
        pub use crate::control::peers::wire::{
            Admitted, COPIES, CertifyRequest, CommittedWrite, DELETE_COPY, ExplainResponse, HOSTS,
            HostCheck, HostCheckRequest, HostsResponse, JoinRequest, JoinResponse, LeaderResponse,
            MEMBERSHIP, MembershipRequest, MembershipResponse, PERMIT, PermitRequest,
            PermitResponse, PreviewRequest, PreviewResponse, RotateCaRequest, SAMPLE, SUBMIT,
            SampleRequest, SampleResponse, SubmitRequest, SubmitResponse, decode, encode,
        };
    }

    // The parts that tests assemble into members without a daemon.
    pub use crate::control::agent_link::AgentLink;
    pub use crate::control::evidence::SampleStore;
    pub use crate::control::machine::{
        PublishedState, StateMachine, decode_reply, decode_submission, encode_submission,
    };
    pub use crate::control::member_service::{Keys, LocalHost, MemberService, maintain_membership};
    pub use crate::control::notifier::message::message as notification_message;
    pub use crate::control::notifier::receiver::signature as notification_signature;
    pub use crate::control::peers::client::{PeerCallError, request as call_peer};
    pub use crate::control::peers::server::{ServiceCell, handler as peer_handler};
    pub use crate::control::reconciler::{Probe, probe_unreachable, run as run_reconciler};
    pub use crate::control::replica::{Replica, Timeouts};
    pub use crate::control::service::{
        ArtifactService, HostService, JournalCursor, JournalError, MembershipAction,
        MembershipService, MetadataSource, PlanningService, Readiness, RepositoryService,
        StateService, StatusService, WriteError, WriteRequest,
    };
    pub use crate::control::snapshots::run_approvals;
    pub use crate::control::term::{open as open_term, run_ticks};
    pub use crate::control::watcher::Watcher;

    // The HTTP API and the metrics.
    pub use crate::http::call::{Call, Query};
    pub use crate::http::error::{Problem, catalog as error_catalog, unavailable_code};
    pub use crate::http::error_kind::Kind as ErrorKind;
    pub use crate::http::middleware::allowed_hosts::AllowedHosts;
    pub use crate::http::middleware::auth::ListenerKind;
    pub use crate::http::middleware::freshness::keep_confirmed;
    pub use crate::http::middleware::limiter::Limiter;
    pub use crate::http::openapi::PATH as OPENAPI_PATH;
    pub use crate::http::probes::{api_metrics_router, router as probe_router};
    pub use crate::http::rejection_status::status as rejection_status;
    pub use crate::http::route::{RequestBody, Route, SchemaRef};
    pub use crate::http::router::{ROUTES, router as api_router};
    pub use crate::http::state::{ApiState, WATCHERS_PER_PRINCIPAL_MAX};
    pub use crate::http::transport::certificate::Certificate;
    pub use crate::http::transport::listen::serve_tcp;
    pub use crate::metrics::catalog::SECTIONS as METRIC_SECTIONS;
    pub use crate::metrics::{ScrapeInput, text as metrics_text};
}
