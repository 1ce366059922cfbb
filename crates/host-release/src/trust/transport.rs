//! The transport through which the `tough` crate reads a release repository's signed metadata (The
//! Update Framework, TUF), either from the repository itself or from the copy in the Raft log.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::limits::TARGETS_SIZE_MAX;
use aegis_updates_model::releases::breaking_changes::is_targets_file;
use aegis_updates_model::releases::repository::Metadata;
use futures_util::stream::once;
use tough::{Bytes, Transport, TransportError, TransportErrorKind, TransportStream, async_trait};
use url::Url;

use crate::binary::fetch::source::read_to_vec;
use crate::binary::{Client, Error, Limits};

/// The timeouts are short because a client is waiting for the response. `tough` also applies its
/// own size limit to each file.
const LIMITS: Limits = Limits {
    size_max: 1 << 20,
    slowest_rate: 4 << 10,
    window: Duration::from_secs(2),
    deadline: Duration::from_secs(5),
};
const TARGETS_LIMITS: Limits = Limits {
    size_max: TARGETS_SIZE_MAX as u64,
    deadline: Duration::from_secs(20),
    ..LIMITS
};

/// A source of repository metadata files.
#[derive(Clone)]
pub enum MetadataSource {
    /// Files that are already in memory, by name, such as those stored in the log.
    InMemory(Arc<BTreeMap<String, String>>),
    /// Files that are downloaded from the repository on demand.
    Fetched {
        client: Arc<Client>,
        /// The files downloaded so far, by name.
        downloaded: Arc<Mutex<BTreeMap<String, String>>>,
    },
}

impl MetadataSource {
    /// Reads the metadata that the cluster state holds.
    pub fn stored(metadata: &Metadata) -> Result<Self, super::Error> {
        Ok(Self::InMemory(super::packing::unpack(metadata)?.into()))
    }

    pub fn from_client(client: impl Into<Arc<Client>>) -> Self {
        Self::Fetched {
            client: client.into(),
            downloaded: Arc::default(),
        }
    }

    /// Returns all in-memory files, or all files that have been downloaded, by name.
    pub(crate) fn loaded_files(&self) -> BTreeMap<String, String> {
        match self {
            Self::InMemory(files) => (**files).clone(),
            Self::Fetched {
                downloaded: cache, ..
            } => {
                let cache = cache.locked();
                cache.clone()
            }
        }
    }

    pub(super) async fn read_file(&self, url: &Url) -> Result<String, TransportError> {
        let name = url.path().rsplit('/').next().unwrap_or_default();
        let not_found = || TransportError::new(TransportErrorKind::FileNotFound, url.as_str());
        let transport_error = |cause: Box<dyn StdError + Send + Sync>| {
            TransportError::new_with_cause(TransportErrorKind::Other, url.as_str(), cause)
        };
        match self {
            Self::InMemory(files) => files.get(name).cloned().ok_or_else(not_found),
            Self::Fetched {
                client,
                downloaded: cache,
            } => {
                let origin = client.at(url.as_str());
                let origin = origin.map_err(|error| transport_error(error.into()))?;
                let limits = if is_targets_file(name) {
                    TARGETS_LIMITS
                } else {
                    LIMITS
                };
                let bytes = read_to_vec(&origin, &limits)
                    .await
                    .map_err(|error| match error {
                        // Object stores return 403 for a missing file.
                        Error::OriginRefused {
                            status: 403 | 404 | 410,
                            ..
                        } => not_found(),
                        Error::Staging(error) if error.is_not_found() => not_found(),
                        error => transport_error(error.into()),
                    })?;
                let text =
                    String::from_utf8(bytes).map_err(|error| transport_error(error.into()))?;
                let mut cache = cache.locked();
                cache.insert(name.to_owned(), text.clone());
                Ok(text)
            }
        }
    }
}

#[async_trait]
impl Transport for MetadataSource {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let text = self.read_file(&url).await?;
        Ok(Box::pin(once(ready(Ok(Bytes::from(text))))))
    }
}

impl fmt::Debug for MetadataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InMemory(_) => "Kept",
            Self::Fetched { .. } => "Fetched",
        })
    }
}
