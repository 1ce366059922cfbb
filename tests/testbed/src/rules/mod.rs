//! What must always hold, one file each (docs/internals/invariants.md). `judge` there is a function of one fact and of how the
//! cluster stood before it, so that the simulation, the explorer, the chaos net and real daemons are judged by the
//! same words; `check` is a function of the whole record of a run, as seen from outside the daemons. Each has a test in
//! which a record spoiled by hand makes it fail.

pub mod standing;

pub mod ended;
pub mod i01;
pub mod i02;
pub mod i03;
pub mod i04;
pub mod i05;
pub mod i07;
pub mod i08;
mod i09;
pub mod i10;
mod i11;
pub mod i14;
mod i16;
pub mod i17;
mod i18;
pub mod i19;
mod i20;
mod i21;
pub mod i22;
pub mod i23;

#[cfg(test)]
pub mod fabricated;

use aegis_updates_core::journal::fact::Fact;
use standing::Standing;

use crate::tape::Tape;

/// What one fact of the journal can break; it comes with the term of its entry.
type FactRule = fn(&Standing, u64, &Fact) -> Result<(), String>;

const OF_FACTS: [(&str, FactRule); 6] = [
    ("I1", i01::judge),
    ("I3", i03::judge),
    ("I4", i04::judge),
    ("I7", i07::judge),
    ("I8", i08::judge),
    ("I17", i17::judge),
];

/// The first invariant that a fact breaks.
pub fn broken(before: &Standing, term: u64, fact: &Fact) -> Option<(&'static str, String)> {
    let judged = OF_FACTS.into_iter();
    judged
        .filter_map(|(name, rule)| Some((name, rule(before, term, fact).err()?)))
        .next()
}

/// All facts of a record against one rule.
fn of_facts(tape: &Tape, rule: FactRule) -> Vec<String> {
    let mut standing = Standing::new(tape.strategy());
    let mut found = Vec::new();
    for written in tape.all_facts() {
        let judged = rule(&standing, written.term, &written.fact);
        found.extend(
            judged
                .err()
                .map(|why| format!("{why} (entry {})", written.index)),
        );
        standing.take(written.term, &written.fact);
    }
    found
}

/// A rule gives one sentence for each violation.
type Rule = fn(&Tape) -> Vec<String>;

const RULES: [(&str, Rule); 18] = [
    ("I1", i01::check),
    ("I2", i02::check),
    ("I3", i03::check),
    ("I4", i04::check),
    ("I5", i05::check),
    ("I7", i07::check),
    ("I8", i08::check),
    ("I9", i09::check),
    ("I10", i10::check),
    ("I11", i11::check),
    ("I16", i16::check),
    ("I17", i17::check),
    ("I18", i18::check),
    ("I19", i19::check),
    ("I20", i20::check),
    ("I21", i21::check),
    ("I22", i22::check),
    ("I23", i23::check),
];

/// Every rule's name with its violations.
pub fn judge(tape: &Tape) -> Vec<(&'static str, Vec<String>)> {
    RULES.map(|(name, rule)| (name, rule(tape))).into()
}

/// All violations, each with the name of its rule.
pub fn violations(tape: &Tape) -> Vec<String> {
    let named = |(name, found): (&str, Vec<String>)| {
        found
            .into_iter()
            .map(move |violation| format!("{name}: {violation}"))
            .collect::<Vec<_>>()
    };
    judge(tape).into_iter().flat_map(named).collect()
}
