//! The fuzz targets, one file per kind of input. Each file builds its seeds (valid inputs) and
//! defines what must hold for any mutation of them.

mod archives;
mod configuration;
mod entries;
mod images;
mod ledgers;
mod manifests;
mod messages;
mod requests;
mod rows;
mod texts;
