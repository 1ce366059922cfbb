//! Tests of the testbed's own load balancer, load generator, process observer and report. They run
//! reference nodes but no daemons: the tests perform updates themselves, correctly and incorrectly,
//! with signals and fake readiness endpoints. Only `demo` runs daemons.

mod fixture;

mod balancer;
mod demo;
mod observer;
mod roll;
mod starvation;
