//! Tests the fixtures that other suites rely on: the reference node, which is a small database with
//! injectable faults, and the faulty download origin. No product code is tested here.

mod support;

#[path = "reference/database.rs"]
mod database;
#[path = "reference/faults.rs"]
mod faults;
#[path = "reference/origin.rs"]
mod origin;
