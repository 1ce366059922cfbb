//! Unit tests of single decisions. `fixture` builds a healthy cluster, and each test changes one
//! condition. The simulation tests cover sequences of decisions.

mod table;

mod permit;

mod attention;
mod gates;

mod late;

mod order;

mod put_back;

mod quorum;

mod waits;

mod authority;

mod unattended;
