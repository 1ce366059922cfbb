//! Decides whether `CHANGELOG.md` announces that an item was removed or changed.
//!
//! An announcement is the item's name in backticks, in the first column of a table in the newest
//! section. Prose and other columns do not count, because they name replacements and upgrade steps.

use std::collections::BTreeSet;

/// The names that the changelog announces.
pub struct Announced(BTreeSet<String>);

impl Announced {
    /// The section of `released`, the recorded release, announces nothing. Its changes are already
    /// in the manifests.
    pub fn parse(changelog: &str, released: &str) -> Self {
        let mut lines = changelog.lines();
        let heading = lines.find(|line| line.starts_with("## "));
        if heading.is_none_or(|heading| heading.contains(released)) {
            return Self(BTreeSet::new());
        }
        let names = lines
            .take_while(|line| !line.starts_with("## "))
            .filter_map(|line| line.trim_start().strip_prefix('|')?.split('|').next())
            .flat_map(|cell| cell.split('`').skip(1).step_by(2));
        Self(names.map(normalize).collect())
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(&normalize(name))
    }
}

/// Removes the optional parts of a name: the program before a command, and the prefix and the
/// parameter names of a route.
fn normalize(name: &str) -> String {
    let name = name.strip_prefix("aegis-updates ").unwrap_or(name);
    let name = name.replace(" /api/v1/updates/", " /");
    let Some((method, path)) = name.split_once(" /") else {
        return name;
    };
    let segments = path.split('/').map(|segment| {
        let is_parameter = segment.starts_with(|it: char| it == '{' || it.is_ascii_uppercase());
        if is_parameter { "{}" } else { segment }
    });
    format!("{method} /{}", segments.collect::<Vec<_>>().join("/"))
}

/// Returns the names that can announce an item of the manifest `kind`, or one of its properties.
pub fn names(kind: &str, key: &str, property: Option<&str>) -> Vec<String> {
    // A configuration file is stored data, so no release may reject a setting.
    if kind == "config" {
        return Vec::new();
    }
    if let Some(property) = property {
        if let Some(value) = property.strip_prefix('=') {
            return vec![value.to_owned()];
        }
        if kind == "errors" && property.starts_with("details.") {
            return field_names(property);
        }
        if kind == "output"
            && let Some((field, _)) = property.split_once(':')
        {
            let parents = key.split_once(" .").map_or("", |(_, path)| path);
            return field_names(&format!("{parents}.{field}"));
        }
    }
    let words: Vec<_> = key.split(' ').collect();
    match (kind, &words[..]) {
        ("http", ["error", field] | [_, _, field]) if field.contains(['.', ':']) => {
            field_names(field.split_once(['.', ':']).unwrap().1)
        }
        ("http", [method, path, ..]) if *method != "error" => {
            vec![format!("{method} /{}", path.trim_start_matches('/'))]
        }
        ("output", [.., field]) if field.starts_with('.') => field_names(field),
        ("output", ["journal", "fact", name])
        | ("defaults", [_, name, ..])
        | ("names", [.., name]) => vec![(*name).to_owned()],
        _ => vec![key.to_owned()],
    }
}

/// Returns every end of a field's path, such as `waits[].help` and `help`.
fn field_names(path: &str) -> Vec<String> {
    let path = path.trim_start_matches('.').trim_end_matches("[]");
    let ends = path.match_indices('.').map(|(dot, _)| &path[dot + 1..]);
    [path].into_iter().chain(ends).map(str::to_owned).collect()
}
