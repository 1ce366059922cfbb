//! Finds the operator's edits of an ecosystem file, without guessing what it means (R19).
//!
//! An edit is a difference between two of the daemon's own evaluations. A difference from PM2's entry
//! is not one, because the operator's shell may have given the file other values.

use std::path::Path;

use aegis_updates_model::settings::{FileEdit, LaunchSettings};

use super::ecosystem::Evaluation;
use super::program::first_word;

/// The keys whose value PM2 stores as an absolute path under another name.
const PATH_KEYS: [(&str, &str); 4] = [
    ("script", "pm_exec_path"),
    ("cwd", "pm_cwd"),
    ("out_file", "pm_out_log_path"),
    ("error_file", "pm_err_log_path"),
];

/// Two versions of a file, and the settings that PM2 has.
pub struct Comparison<'a> {
    pub earlier: &'a Evaluation,
    pub current: &'a Evaluation,
    pub stored: &'a LaunchSettings,
}

impl Evaluation {
    fn with_stored(&self) -> &Self {
        self.with_stored.as_deref().unwrap_or(self)
    }

    /// Returns the settings of `pm2 start --env ENV`. An empty name selects no section.
    fn settings_in(&self, env: &str) -> LaunchSettings {
        let mut settings = self.settings.clone();
        settings.variables.extend(
            self.profiles
                .get(&format!("env_{env}"))
                .cloned()
                .unwrap_or_default(),
        );
        settings
    }

    /// Whether PM2 has the values of `env`, for every variable that some section sets.
    fn matches(&self, env: &str, stored: &LaunchSettings) -> bool {
        let own = self.settings_in(env).variables;
        let mut names = self.profiles.values().flat_map(|it| it.keys());
        names.all(|it| self.computed.contains(it) || own.get(it) == stored.variables.get(it))
    }
}

impl<'a> Comparison<'a> {
    /// Returns the possible values of `--env`, starting with the empty one.
    pub fn envs(&self) -> Vec<&'a str> {
        let sections = self
            .earlier
            .profiles
            .keys()
            .chain(self.current.profiles.keys());
        let mut envs = Vec::from_iter(
            sections
                .filter_map(|it| it.strip_prefix("env_"))
                .chain([""]),
        );
        envs.sort_unstable();
        envs.dedup();
        envs
    }

    /// PM2 does not record `--env`. It is certain if it is `configured`, or if only one value explains
    /// the stored variables. A section that the file no longer has is never certain.
    pub fn certain_env(&self, configured: Option<&'a str>) -> Option<&'a str> {
        let versions = [self.earlier, self.current];
        let mut matching = self.envs();
        matching.retain(|env| {
            versions
                .iter()
                .any(|it| it.with_stored().matches(env, self.stored))
        });
        let env = configured.or(matching.pop().filter(|_| matching.is_empty()))?;
        (env.is_empty() || self.current.profiles.contains_key(&format!("env_{env}"))).then_some(env)
    }

    /// Returns the edit on which both evaluations agree. `overridden` names the other edited keys.
    pub fn edit_in(&self, env: &str) -> FileEdit {
        let Self {
            earlier,
            current,
            stored,
        } = *self;
        let [before, after, inherited_before, inherited] = [
            earlier,
            current,
            earlier.with_stored(),
            current.with_stored(),
        ]
        .map(|it| it.settings_in(env));
        let mut found = FileEdit::find(&before, &after, stored).agree(FileEdit::find(
            &inherited_before,
            &inherited,
            stored,
        ));
        // The shell may also have variables that PM2 has never seen.
        for key in &current.computed {
            let [then, now, next, kept] =
                [&before, &after, &inherited, stored].map(|it| it.variables.get(key));
            if earlier.computed.contains(key) && (then == kept || then == now) {
                continue;
            }
            found.withhold(key);
            if kept.is_none() || next != kept {
                found.overridden.insert(key.clone());
            }
        }
        found
            .differing
            .retain(|key| !current.computed.contains(key));
        let keys = earlier.other.keys().chain(current.other.keys());
        found
            .overridden
            .extend(keys.filter(|key| self.is_pending(key)).cloned());
        found
    }

    /// Whether a key other than the arguments and variables has an edit that PM2 lacks.
    fn is_pending(&self, key: &str) -> bool {
        let (value, stored) = (self.current.other.get(key), &self.stored.variables);
        let is_applied = match (PATH_KEYS.iter().find(|(it, _)| *it == key), value) {
            // PM2 passes a whole command to a shell, and a plan may have replaced its first word.
            (_, Some(command)) if key == "script" && command.contains(' ') => {
                let rest = |it: &str| Some(it[first_word(it)?.end..].to_owned());
                let stored = self.stored.arguments.get(1);
                stored.is_some_and(|it| {
                    it == command || rest(it).is_some() && rest(it) == rest(command)
                })
            }
            (Some((_, name)), Some(value)) => {
                let directory = Path::new(stored.get("pm_cwd").map_or("", String::as_str));
                stored
                    .get(*name)
                    .is_some_and(|it| directory.join(value) == Path::new(it))
            }
            (Some(_), None) => false,
            (None, _) => stored.get(key) == value,
        };
        !key.starts_with("env_") && self.earlier.other.get(key) != value && !is_applied
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn file(env: Value, production: Value) -> Evaluation {
        from_value(json!({
            "settings": {"arguments": [], "variables": env},
            "other": {},
            "profiles": if production.is_null() { json!({}) } else { json!({"env_production": production}) },
            "computed": [],
        }))
        .unwrap()
    }

    /// Returns the applied variables and the named keys, or null if the section is uncertain.
    fn outcome(
        earlier: &Evaluation,
        current: &Evaluation,
        stored: Value,
        env: Option<&str>,
    ) -> Value {
        let stored = &file(stored, Value::Null).settings;
        let comparison = Comparison {
            earlier,
            current,
            stored,
        };
        let found = comparison.certain_env(env).map(|it| comparison.edit_in(it));
        json!(found.map(|it| (it.edit.variables, it.overridden)))
    }

    #[test]
    fn edit_applies_only_in_a_certain_section() {
        let earlier = file(json!({"A": "test"}), json!({"A": "live"}));
        let current = file(
            json!({"A": "test", "B": "*"}),
            json!({"A": "next", "B": "1"}),
        );
        for (stored, env, expected) in [
            (
                json!({"A": "live"}),
                None,
                json!([{"A": "next", "B": "1"}, []]),
            ),
            (json!({"A": "test"}), None, json!([{"B": "*"}, []])),
            (json!({"A": "next", "B": "1"}), None, json!([{}, []])),
            (json!({"A": "other"}), None, json!(null)),
            (
                json!({"A": "other"}),
                Some("production"),
                json!([{"B": "1"}, ["A"]]),
            ),
            (json!({"A": "live"}), Some("prod"), json!(null)),
        ] {
            assert_eq!(outcome(&earlier, &current, stored, env), expected);
        }
        let without = file(json!({"A": "test"}), Value::Null);
        assert_eq!(
            outcome(&earlier, &without, json!({"A": "live"}), None),
            json!(null)
        );
        assert_eq!(
            outcome(&without, &current, json!({"A": "test"}), None),
            json!(null)
        );
    }

    #[test]
    fn edit_on_which_the_evaluations_disagree_is_only_named() {
        let plain = |env| file(env, Value::Null);
        let mut current = plain(json!({"A": "test", "B": "1"}));
        current.with_stored = Some(plain(json!({"A": "live", "B": "1"})).into());
        assert_eq!(
            outcome(&plain(json!({})), &current, json!({}), None),
            json!([{"B": "1"}, ["A"]])
        );
    }

    #[test]
    fn variable_that_moves_to_the_shell_is_not_removed() {
        let mut current = file(json!({}), Value::Null);
        current.computed.insert("A".to_owned());
        let earlier = file(json!({"A": "x"}), Value::Null);
        assert_eq!(
            outcome(&earlier, &current, json!({"A": "x"}), None),
            json!([{}, ["A"]])
        );
    }

    #[test]
    fn other_key_is_named_until_pm2_has_it() {
        let earlier = file(json!({}), Value::Null);
        let mut current = earlier.clone();
        current.other.insert("max_restarts".into(), "20".into());
        for (stored, named) in [("10", json!(["max_restarts"])), ("20", json!([]))] {
            assert_eq!(
                outcome(&earlier, &current, json!({"max_restarts": stored}), None)[1],
                named
            );
        }
    }
}
