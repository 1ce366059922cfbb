//! What must always hold and only the simulation can see, one file each: it has the state before and after each entry,
//! and the hosts as they really are. What any net can see is in the testbed's rules, which `facts` asks here.

pub mod canaries;
pub mod corrections;
pub mod facts;
pub mod hearsay;
pub mod holds;
pub mod hosts;
pub mod i10;
pub mod i11;
pub mod i16;
pub mod i17;
pub mod i18;
pub mod i19;
pub mod i20;
pub mod i21;
pub mod i22;
pub mod i23;
pub mod losses;
pub mod members;
pub mod orders;
pub mod overrides;
pub mod permits;
pub mod previews;
pub mod programs;
pub mod scopes;
pub mod voters;
pub mod windows;

use orders::Orders;

use super::oracle::Step;

/// The invariants that one applied entry can break. What it orders is taken in on the way.
pub fn judge(step: &Step<'_>, orders: &mut Orders) -> Option<(&'static str, String)> {
    let judged = [
        ("I10", i10::judge_state(step)),
        ("I11", i11::refused_a_slot(step)),
        ("I16", i16::judge(step, orders)),
        ("I17", i17::judge(step)),
        ("I19", i19::judge(step)),
        ("I21", i21::judge(step, orders)),
        ("I22", i22::judge(step)),
        ("I23", i23::judge(step, orders)),
        ("permits", permits::judge(step)),
        ("losses", losses::judge(step)),
        ("members", members::judge(step)),
        ("holds", holds::judge(step, orders)),
        ("windows", windows::judge(step, orders)),
        ("canaries", canaries::judge(step, orders)),
        ("zones", overrides::zones_in_turn(step, orders)),
        ("corrections", corrections::judge(step, orders)),
        ("previews", previews::judge(step, orders)),
    ];
    orders.take(step);
    let obeyed = [
        ("I19", i19::stays_aborted(step, orders)),
        ("holds", holds::last_as_told(step, orders)),
        ("corrections", corrections::are_as_told(step, orders)),
        ("overrides", overrides::are_as_told(step, orders)),
    ];
    let mut judged = judged.into_iter().chain(obeyed);
    facts::judge(step)
        .or_else(|| judged.find_map(|(name, result)| result.err().map(|detail| (name, detail))))
}
