//! Tests of the testbed's own balancer, load generator, observer and report. They use real
//! reference nodes but no daemons: the tests perform updates themselves, correctly and incorrectly,
//! with signals and fake readiness endpoints.

mod fixture;

mod balancer;
mod observer;
mod roll;
