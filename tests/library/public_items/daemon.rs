//! The released items of `daemon`.

use aegis_updates::cli::{Cli, Exit, Globals, ServeArgs};
use aegis_updates::config::Config;
use aegis_updates::daemon::*;
use aegis_updates::maintenance::Hash32;

use super::*;

const _: () = assert!(EXIT_STORAGE == 70 && EXIT_CONFIGURATION == 78);

fields! {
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
variants! {
    Error {
        NoCluster, Form, Identity, Credentials, NoCredentials, Tls, Marker, Host, Process, Ledger, Lock,
        Listen { address, source }, Store, Consensus, Start, Clock, Files, Fatal, Cloned { node, address }, Format,
    }
    FormError {
        Identity, Member { cluster, node, data_dir }, Former, Credentials, Directories, Owned { cluster, marker },
        Origins, Refused, Unreachable,
    }
    HostError {
        Adapter, Io, Address { address }, UnknownUser { user }, Environment { path, problem }, Pm2Home,
        Keeper { program },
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
