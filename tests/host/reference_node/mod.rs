//! Tests the fixtures that other suites rely on: the reference node, which is a small database with
//! injectable faults, and the faulty download origin. No product code is tested here.

mod database;
mod faults;
mod origin;
