//! The released items of `cli`, and the numbers of the exit codes.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::ExitCode;

use aegis_updates::cli::exit::Failure;
use aegis_updates::cli::roll::Verbs as RollVerbs;
use aegis_updates::cli::*;
use aegis_updates::orchestrator::UpdateStatus;

use super::*;

macro_rules! exit_codes {
    ($($variant:ident = $code:literal),*) => {
        $(const _: () = assert!(exit::Exit::$variant as u8 == $code);)*

        #[test]
        fn help_lists_every_exit_code() {
            // Stops compiling when a code is added, until it is listed here too.
            let _ = |exit: Exit| match exit { $(Exit::$variant => (),)* };
            $(assert!(exit::HELP.contains(concat!("\n  ", $code, " ")), "{}", $code);)*
        }
    };
}

exit_codes! {
    Reached = 0, Internal = 1, Usage = 2, Refused = 3, NotAllowed = 4, Unavailable = 5, StillRunning = 6,
    OutcomeUnknown = 7, PlanFailed = 10, RolledBack = 11, Cancelled = 12, NeedsOperator = 13, Storage = 70,
    Configuration = 78
}
fields! {
    Cli { globals: Globals, verb: Verb }
    Globals {
        endpoint: Vec<String>, context: Option<String>, token_file: Option<PathBuf>, output: Format,
        consistency: Option<_>, timeout: Option<_>, yes: bool, reason: Option<String>, idempotency_key: Option<String>,
        ca_file: Option<PathBuf>,
    }
    ServeArgs {
        config: PathBuf, join: Option<PathBuf>, dev: bool, data_dir: Option<PathBuf>, listen: Option<SocketAddr>,
        insecure_plaintext: bool,
    }
}
variants! {
    Format { Table, Json, Yaml, Name }
    Verb {
        Roll, Top, Plan, Node, Release, Policy, Snapshot, Scope, Cache, Admin, Cluster, Token, Journal, Config,
        Adopt { config, port, name, set_up, join }, Doctor { config }, Serve, RunDatabase { config, detach, foreground },
        Completions { shell }, DataHelper { config, job, isolated }, Context { 0 }, ManPages { directory },
        ExportSecrets { config }, HandBack { wait },
    }
    ConfigVerb { Check { config }, Example, Show { config } }
    ClusterVerbs { Cluster { 0 } }
    ClusterVerb {
        Init { config, ca_certificate, ca_key, save_token }, Recover { config }, Join { config, join_token_file }, Show,
        Members, Leader, Transfer { node }, Moved { node, peer }, Promote { node }, Demote { node },
        Replace { old, new }, Remove { node }, Set, RotateCa { ca_certificate, ca_key }, Finalize { to }, Hold, Archive,
        CanStop { node, wait }, JoinToken { ttl, reusable },
    }
    NodeVerbs { Node { 0 } }
    NodeVerb {
        List, Show { node }, Label { node, labels }, Logs { node, lines }, Retry { node, plan }, Skip { node, plan },
        Drain, Undrain { node }, Arm { nodes, all }, Accept { node }, Leave { config },
        ReleaseSlot { node, host_is_off }, MarkDown { node }, MarkUp { node }, Copies { node },
        DeleteCopy { node, id }, AcknowledgeLoss { node },
    }
    RollVerbs { Roll, Restart, Rollback }
}
exact_variants! {
    Failure { Client { 0: _ }, Usage { 0: String }, NotConfirmed { 0: String } }
}
traits! {
    [Debug + clap::Parser] for Cli;
    [Debug + clap::Args + Clone + Default] for Globals;
    [Debug + clap::Args] for ServeArgs, roll::Release, roll::RollArgs, rollback::RollbackArgs;
    [Debug + clap::Subcommand] for Verb, ConfigVerb, ClusterVerb, ClusterVerbs, NodeVerb, NodeVerbs, RollVerbs;
    [Debug + clap::ValueEnum + Copy + Default + Eq] for Format;
    [Debug + Copy + Eq + Into<ExitCode>] for Exit;
    [Debug + Display] for Failure;
    [Default] for watch::Teller;
}

async fn functions() {
    let _: Exit = run(any::<Globals>(), any::<Verb>()).await;
    let _: fn() -> Cli = Cli::read;
    let _: fn(Option<&str>) -> Cli = Cli::read_with_commit;
    let _: fn(Vec<OsString>, _) -> Result<Cli, clap::Error> = Cli::parse_args;
    let _: fn(bool, &str, &str) -> Result<(), Failure> = typed;
    let _: &str = exit::HELP;
    let _: fn(&_, UpdateStatus) -> Exit = Exit::of_plan;
    let _: Failure = Failure::usage("message");
    let _: [fn(&Failure) -> Exit; 2] = [Failure::exit, Failure::report];
    let _: [fn(&str); 3] = [say::data, say::remark, say::tell];
    let _: [fn(&str); 3] = [say::verbatim, say::remark_verbatim, say::secret];
    let _: fn(&str) -> String = say::sanitize;
    let _: fn(Exit) -> Exit = say::finish;
    say::note!("{} nodes", any::<usize>());
    let _: fn(&str) -> std::io::Result<()> = say::written;
    let _: fn(usize) = say::erase;
    let _: fn() -> bool = say::is_one_stream;
    let _: &[_] = records::PLACES;
    let _: fn(&[_]) -> Vec<String> = records::lines;
    let _: fn(&_) -> String = records::line;
    let _: fn(&[_]) = records::whole;
    let _: fn(&_, &str) -> Result<String, String> = roll::previewed;
    let _: fn(&_, &_) -> String = rollback::way_back;
    let _: usize = status::WIDTH;
    let _: fn() -> bool = status::is_coloured;
    let _: fn(&_, bool) -> Vec<String> = status::screen;
    let _: fn(&_) -> Vec<String> = status::let_in;
    let _: fn(&_) -> Vec<String> = status::reasons;
    let _: fn(&_) -> Vec<String> = status::sentence;
    let _: fn(&str, usize, &str) -> Vec<String> = status::wrapped;
    let _: fn(&_, Option<&_>) -> Vec<String> = watch::receipt;
    let _: fn(&mut watch::Teller, &_) -> Option<String> = watch::Teller::tell;
}
