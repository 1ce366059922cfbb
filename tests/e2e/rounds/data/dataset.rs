//! The sets of records that clients write and read back.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dataset {
    /// A replicated table.
    Orders,
    /// A replicated table in a second database.
    Shop,
    /// A table that is emptied again and again, with statements that Aegis does not replicate.
    Jobs,
    /// A table with an altered schema, into which clients insert in transactions.
    Accounts,
    /// The last rows of a table that one `SELECT` does not return in full.
    Archive,
    Renamed,
    Keys,
    Documents,
    Graph,
    Edges,
    /// A registered metric with one point per series.
    TimeSeries,
    /// An unregistered metric with enough points to fill a block.
    Readings,
    /// Part of the vault, which Aegis forgets at every restart.
    Secrets,
    /// Hundreds of further secrets.
    Certificates,
    Users,
    Roles,
    Consent,
    Settings,
}

/// The names that `--accept-loss` takes.
pub const MODELS: [&str; 11] = [
    "sql",
    "keys",
    "documents",
    "graph",
    "timeseries",
    VAULT,
    "users",
    "roles",
    "consent",
    "other-files",
    REPLICATED_WRITES,
];
pub const VAULT: &str = "vault";
pub const REPLICATED_WRITES: &str = "replicated-writes";

impl Dataset {
    pub fn model(self) -> &'static str {
        match self {
            Self::Orders
            | Self::Shop
            | Self::Jobs
            | Self::Accounts
            | Self::Archive
            | Self::Renamed => "sql",
            Self::Keys => "keys",
            Self::Documents => "documents",
            Self::Graph | Self::Edges => "graph",
            Self::TimeSeries | Self::Readings => "timeseries",
            Self::Secrets | Self::Certificates => VAULT,
            Self::Users => "users",
            Self::Roles => "roles",
            Self::Consent => "consent",
            Self::Settings => "other-files",
        }
    }

    /// Returns a shell pattern for the dataset's files, relative to the data directory.
    pub fn files(self) -> &'static str {
        match self {
            Self::Orders | Self::Jobs | Self::Renamed => "databases/default.json",
            Self::Shop => "databases/shop.json",
            Self::Accounts => "databases/accounts.json",
            Self::Archive => "databases/archive.json",
            Self::Keys => "kv_store.json",
            Self::Documents => "documents/*",
            Self::Graph | Self::Edges => "graph_store.json",
            Self::TimeSeries | Self::Readings => "timeseries/*",
            Self::Secrets | Self::Certificates => "vault/*",
            Self::Users => "users.json",
            Self::Roles => "rbac.json",
            Self::Consent => "consent.json",
            Self::Settings => "settings.json",
        }
    }

    /// Returns the dataset's name in the database.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn is_replicated(self) -> bool {
        matches!(self, Self::Orders | Self::Shop)
    }

    pub fn initial_records(self) -> usize {
        match self {
            Self::Jobs | Self::Settings | Self::Users | Self::Archive => 1,
            Self::Readings => 1_010,
            Self::Certificates => 200,
            // Aegis 0.3.0 does not compress a smaller collection.
            Self::Documents => 8,
            _ => 4,
        }
    }
}
