//! Members in one process with the product's own machine: real openraft, RocksDB and mutual TLS on
//! loopback, a network that can be cut. Hosts and databases, as models, take part in `chaos` alone.

#[cfg(not(feature = "replay"))]
mod authority;
mod calls;
mod chaos;
#[cfg(not(feature = "replay"))]
mod clocks;
#[cfg(not(feature = "replay"))]
mod forming;
#[cfg(not(feature = "replay"))]
mod measure;
#[cfg(not(feature = "replay"))]
mod outage;
#[cfg(not(feature = "replay"))]
mod support;

#[cfg(feature = "replay")]
mod replay;
#[cfg(feature = "replay")]
use self::replay::support;
