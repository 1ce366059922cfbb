//! The parts of a generated round that do not depend on the database.

pub mod advice;
pub mod batch;
pub mod cli;
pub mod hosts;
pub mod isolation;
pub mod lab;
pub mod network;
pub mod recovery;
pub mod timeline;
