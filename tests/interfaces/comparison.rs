//! Compares the current build's manifests with those of the previous release.
//!
//! The build must have every recorded key with every recorded property. It may have more, except
//! for new required inputs. Any other difference must be announced in the changelog.

use std::path::Path;

use crate::changelog::{self, Announced};
use crate::manifest::{Manifest, REQUIRED, SEPARATOR, recorded, recorded_version};

/// A difference that can break a program written for the previous release.
enum Break<'a> {
    Removed(&'a str),
    LostProperty(&'a str, &'a str),
    NewRequiredInput(&'a str),
}

/// Panics if the current build breaks the previous release in a way that the changelog omits.
pub fn assert_compatible(current: &[(&str, Manifest)]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("CHANGELOG.md");
    let changelog = std::fs::read_to_string(path).unwrap_or_default();
    let announced = Announced::parse(&changelog, &recorded_version());
    let mut failures = Vec::new();
    for (kind, manifest) in current {
        for (item, names) in unannounced(kind, &recorded(kind), manifest, &announced) {
            failures.push(format!("{kind}: {item} {names:?}"));
        }
    }
    assert!(
        failures.is_empty(),
        "these released items are missing or incompatible. Restore each, or put one of its names in \
         backticks in the first column of a table in the newest section of CHANGELOG.md:\n{}",
        failures.join("\n")
    );
}

/// Describes each break that is not announced, with the names that would announce it.
fn unannounced(
    kind: &str,
    released: &Manifest,
    current: &Manifest,
    announced: &Announced,
) -> Vec<(String, Vec<String>)> {
    let describe = |found| match found {
        Break::Removed(key) => (key.to_owned(), changelog::names(kind, key, None)),
        Break::LostProperty(key, property) => (
            format!("{key}{SEPARATOR}{property}"),
            changelog::names(kind, key, Some(property)),
        ),
        Break::NewRequiredInput(key) => (
            format!("{key} (new required input)"),
            changelog::names(kind, key, None),
        ),
    };
    let described = breaks(released, current).into_iter().map(describe);
    described
        .filter(|(_, names)| !names.iter().any(|name| announced.contains(name)))
        .collect()
}

fn breaks<'a>(released: &'a Manifest, current: &'a Manifest) -> Vec<Break<'a>> {
    let is_removed = |key: &str| released.0.contains_key(key) && !current.0.contains_key(key);
    let mut breaks = Vec::new();
    for (key, properties) in &released.0 {
        let Some(kept) = current.0.get(key) else {
            // A removed command, route or field stands for everything inside it.
            if !ancestors(key).any(is_removed) {
                breaks.push(Break::Removed(key));
            }
            continue;
        };
        // An input may stop being required.
        let lost = properties.iter().filter(|property| {
            *property != REQUIRED && !kept.iter().any(|other| satisfies(other, property))
        });
        breaks.extend(lost.map(|property| Break::LostProperty(key, property)));
    }
    // A new required input breaks callers only if its command or object already existed.
    for (key, properties) in &current.0 {
        let parent = key.rsplit_once([' ', '.']).map(|(parent, _)| parent);
        let parent_existed = parent.is_some_and(|parent| released.0.contains_key(parent));
        if parent_existed && properties.contains(REQUIRED) && !released.0.contains_key(key) {
            breaks.push(Break::NewRequiredInput(key));
        }
    }
    breaks
}

/// Returns the keys that the commands, routes and fields around an item would have.
fn ancestors(key: &str) -> impl Iterator<Item = &str> {
    key.match_indices([' ', '.', '['])
        .map(|(end, _)| &key[..end])
}

/// Returns whether a current property matches a recorded one. An observed JSON field is written as
/// `name:type`, or as `name:` if it was null. Null is compatible with any type.
fn satisfies(current: &str, recorded: &str) -> bool {
    let is_null_of = |null: &str, typed: &str| null.ends_with(':') && typed.starts_with(null);
    current == recorded || is_null_of(current, recorded) || is_null_of(recorded, current)
}

mod tests {
    use super::*;

    /// Returns the items that fail with this changelog, if 1.0.0 is the recorded release.
    fn failures(kind: &str, released: &str, current: &str, changelog: &str) -> Vec<String> {
        let found = unannounced(
            kind,
            &Manifest::parse(released),
            &Manifest::parse(current),
            &Announced::parse(changelog, "1.0.0"),
        );
        found.into_iter().map(|(item, _)| item).collect()
    }

    #[test]
    fn removals_and_new_requirements_fail_but_additions_pass() {
        let released = "run\nrun --a | optional =x\nrun --b | required\nout | id:string at:";
        let extended = "run\nrun --a | optional =x =y\nrun --b | optional\nrun --c | optional\n\
                        new\nnew --d | required\nout | id: at:number more:bool";
        assert_eq!(failures("cli", released, extended, ""), [""; 0]);
        let broken = "run\nrun --a | required\nrun --c | required\nout | id:number at:";
        assert_eq!(
            failures("cli", released, broken, ""),
            [
                "out | id:string",
                "run --a | =x",
                "run --a | optional",
                "run --b",
                "run --c (new required input)",
            ]
        );
    }

    #[test]
    fn only_the_first_column_of_the_newest_section_announces() {
        let passes = |changelog| failures("cli", "run", "", changelog).is_empty();
        assert!(passes(
            "# Log\n## 1.1.0\n### Breaks\n| `a`, `run` | `b` |\n## 1.0.0"
        ));
        for changelog in [
            "",
            "| `run` | |\n## 1.1.0",
            "## 1.1.0\nCall `run` first.",
            "## 1.1.0\n| run | |",
            "## 1.1.0\n| `a` run `b` | |",
            "## 1.1.0\n| `walk` | `run` |",
            "## 1.2.0\n## 1.1.0\n| `run` | |",
            "## 1.0.0\n| `run` | |",
        ] {
            assert!(!passes(changelog), "{changelog}");
        }
    }

    /// A kind, a released and a current manifest, the names that announce the difference, and names
    /// that must not.
    type Case<'a> = (&'a str, &'a str, &'a str, &'a [&'a str], &'a [&'a str]);

    #[rustfmt::skip]
    const CASES: &[Case] = &[
        ("cli", "aegis-updates plan\naegis-updates plan run\naegis-updates plan run --a", "aegis-updates plan",
            &["plan run", "aegis-updates plan run"], &["plan", "run", "plan run --a", "plan runs"]),
        ("cli", "run\nrun --a", "run", &["run --a"], &["run", "--a", "walk --a"]),
        ("cli", "run\nrun-all", "", &[], &["run", "run-all"]),
        ("cli", "run --a | =x =y", "run --a | =y", &["x"], &["run", "run --a", "y"]),
        ("cli", "run --a | default=1", "run --a | default=2", &["run --a"], &["run"]),
        ("cli", "run", "run\nrun --a | required", &["run --a"], &["run"]),
        ("http", "GET plans/{}\nGET plans/{} response\nGET plans/{} response.id", "",
            &["GET /plans/{id}", "GET /plans/ID", "GET /api/v1/updates/plans/{id}"],
            &["GET /plans", "POST /plans/{id}", "/plans/{id}", "id"]),
        ("http", "GET plans\nGET plans/{}", "", &[], &["GET /plans", "GET /plans/{id}"]),
        ("http", "GET a\nGET a response.b[].c\nGET a response.b[].c[]", "GET a",
            &["c", "b[].c"], &["GET /a", "b", "d.c", "response"]),
        ("http", "GET a\nGET a query:b", "GET a", &["b"], &["GET /a"]),
        ("http", "error response.a", "", &["a"], &["error"]),
        ("errors", "busy | 409 details.a", "busy | 409", &["a", "details.a"], &["busy"]),
        ("errors", "busy | 409", "busy | 422", &["busy"], &["409"]),
        ("output", "show .a[] | b:string c:", "show .a[] | c:", &["b", "a[].b"], &["show", "a", "c"]),
        ("output", "show | a:array\nshow .a[] | b:string", "show", &["a"], &["show", "b"]),
        ("output", "show | a:array\nshow .a[] | b:string", "", &["show"], &["a"]),
        ("output", "journal fact a | b:string", "", &["a"], &["journal"]),
        ("names", "wait code a", "", &["a"], &["wait"]),
        ("defaults", "minimal: a.b = 1", "minimal: a.b = 2", &["a.b"], &["a", "b"]),
        ("config", "a.b = 1 | parses", "", &[], &["a.b", "a.b = 1"]),
        ("config", "a.b = 1 | parses valid", "a.b = 1 | parses", &[], &["a.b", "a.b = 1", "valid"]),
    ];

    #[test]
    fn only_the_name_of_an_item_announces_its_change() {
        for (kind, released, current, accepted, rejected) in CASES {
            let passes = |name| {
                let changelog = format!("## 1.1.0\n| `{name}` | |");
                failures(kind, released, current, &changelog).is_empty()
            };
            for name in *accepted {
                assert!(passes(name), "`{name}` should announce {released:?}");
            }
            for name in *rejected {
                assert!(!passes(name), "`{name}` must not announce {released:?}");
            }
        }
    }
}
