//! The released items of `daemon`.

use std::io;
use std::net::SocketAddr;

use aegis_updates::binary::FileError;
use aegis_updates::cli::{Cli, Exit, Globals, ServeArgs};
use aegis_updates::config::{Config, environment};
use aegis_updates::daemon::*;
use aegis_updates::maintenance::Hash32;

use super::*;

const _: () = assert!(EXIT_STORAGE == 70 && EXIT_CONFIGURATION == 78);

exact_fields! {
    DataDirectory {
        data_dir: PathBuf, raft: PathBuf, ledger: PathBuf, artifacts: PathBuf, backups: PathBuf, tls: PathBuf,
        trust: PathBuf, supervisor: PathBuf,
    }
    Formed { identity: Identity, token: _, ca_fingerprint: Hash32 }
    Identity {
        cluster: String, member: _, incarnation: u64, node: _, founding: Option<_>, established: bool, recovered: bool,
    }
    Options { config_path: PathBuf, join: Option<_> }
}
exact_variants! {
    Error {
        NoCluster, Form { 0: FormError }, Identity { 0: _ }, Credentials { 0: _ }, NoCredentials, Tls { 0: String },
        Marker { 0: _ }, Host { 0: HostError }, Process { 0: _ }, Ledger { 0: _ }, Lock { 0: _ }, Store { 0: _ },
        Listen { address: SocketAddr, source: io::Error }, Consensus { 0: io::Error }, Start { 0: _ }, Format { 0: _ },
        Clock { 0: io::Error }, Files { 0: FileError }, Fatal { 0: String }, Cloned { node: String, address: String },
    }
    FormError {
        Identity { 0: _ }, Member { cluster: String, node: _, data_dir: PathBuf }, Former { 0: _ },
        Credentials { 0: _ }, Directories { 0: FileError }, Owned { cluster: String, marker: PathBuf },
        Origins { 0: String }, Refused { 0: _ }, Unreachable { 0: String },
    }
    HostError {
        Adapter { 0: _ }, Io { 0: FileError }, Address { address: String }, UnknownUser { user: String },
        Environment { path: PathBuf, problem: environment::Problem }, Pm2Home, Keeper { program: String },
    }
}
traits! {
    [Debug] for Formed;
    [Debug + Clone] for DataDirectory, Places, Options;
    [Debug + Clone + Eq + Serialize + DeserializeOwned] for Identity;
    [StdError] for Error, FormError, HostError;
}

async fn functions(config: Config, path: &Path, globals: &Globals) {
    let _: fn(&Error) -> u8 = Error::exit_code;
    let _: fn(&Config) -> DataDirectory = DataDirectory::of;
    let _: fn(&Config) -> Places = Places::of;
    let _: fn(&DataDirectory) -> PathBuf = DataDirectory::executor_lock;
    let _: fn(&DataDirectory) -> PathBuf = DataDirectory::data_checks;
    let _: fn(&DataDirectory) -> PathBuf = DataDirectory::database_certificates;
    let _: fn(&DataDirectory) -> PathBuf = DataDirectory::refused_logins;
    let _: fn(&DataDirectory) -> PathBuf = DataDirectory::first_administrator;
    let _: fn(&DataDirectory) -> Result<(), _> = DataDirectory::create;
    let _: Result<Option<Identity>, _> = Identity::load(path, &config.node.name);
    let _: fn(&Identity) -> _ = Identity::store;
    let _: fn(&Identity, &Path) -> Result<(), _> = Identity::save;
    let _: fn(&Config) -> Result<_, HostError> = supervisor_settings;
    let _: fn(&Config) -> Result<_, HostError> = resident_settings;
    let _: Result<Formed, FormError> = init(&config, None);
    let _: Result<Identity, FormError> = join(&config, any()).await;
    let _: Result<(), Error> = serve(config, any::<Options>()).await;
    let _: Exit = command::run(any::<Cli>()).await;
    let _: Exit = command::serve(any::<ServeArgs>()).await;
    let _: Exit = command::run_database(path).await;
    let _: Exit = command::init(path, globals);
    let _: Exit = command::join(path, path, globals).await;
}
