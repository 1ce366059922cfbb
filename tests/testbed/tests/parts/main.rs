//! Balancer, load, observer and report of the demo, on real reference nodes rolled by hand: the test
//! does with plain signals and readiness what the product will do, well and badly.

mod world;

mod balancer;
mod observer;
mod roll;
