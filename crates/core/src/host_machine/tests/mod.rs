//! Scenarios of one host against a model of its database, disk and log: `rig` is the model, each other file a
//! family of scenarios. Time moves only when a scenario says so.

mod rig;

mod rolls;

mod permits;

mod looks;

mod waits;

mod restart;

mod restless;

mod proof;

mod putting_back;

mod crashes;

mod alone;

mod data;
mod data_checks;

mod drain;

mod storms;

mod reports;

mod put_back_copy;
