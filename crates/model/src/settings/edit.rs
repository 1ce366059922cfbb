//! The difference between two sets of settings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::mask::{describe_argument_change, mask_arguments, mask_values};

/// The name of the arguments in a list of changed keys, as in an ecosystem file.
const ARGUMENTS_KEY: &str = "args";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchSettings {
    /// The arguments, without the program name.
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
}

/// New values for some settings. The others stay as they are.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Edit {
    pub arguments: Option<Vec<String>>,
    /// `None` removes the variable.
    pub variables: BTreeMap<String, Option<String>>,
}

/// How a file that declares settings relates to those of the process manager.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileEdit {
    pub edit: Edit,
    /// The edited keys whose value in the process manager did not come from the file as the host
    /// evaluates it. The operator's shell may supply it, so the new value cannot be trusted either.
    pub overridden: BTreeSet<String>,
    /// The keys that were not edited, but differ in the process manager.
    pub differing: BTreeSet<String>,
}

impl LaunchSettings {
    pub fn with(&self, edit: &Edit) -> Self {
        let mut variables = self.variables.clone();
        for (name, value) in &edit.variables {
            match value {
                Some(value) => variables.insert(name.clone(), value.clone()),
                None => variables.remove(name),
            };
        }
        let arguments = edit.arguments.as_ref().unwrap_or(&self.arguments).clone();
        Self {
            arguments,
            variables,
        }
    }
}

impl Edit {
    pub fn between(before: &LaunchSettings, after: &LaunchSettings) -> Self {
        let names = before.variables.keys().chain(after.variables.keys());
        let changed = names.filter(|it| before.variables.get(*it) != after.variables.get(*it));
        Self {
            arguments: (before.arguments != after.arguments).then(|| after.arguments.clone()),
            variables: changed
                .map(|name| (name.clone(), after.variables.get(name).cloned()))
                .collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.arguments.is_none() && self.variables.is_empty()
    }

    /// Returns the edit that has the effect of this one and then of `later`.
    pub fn followed_by(mut self, later: Self) -> Self {
        self.variables.extend(later.variables);
        self.arguments = later.arguments.or(self.arguments);
        self
    }

    /// Describes the edit in words that follow "starts". Returns `None` if it is empty.
    pub fn describe(&self, before: &LaunchSettings) -> Option<String> {
        let arguments = self
            .arguments
            .as_ref()
            .map(|it| describe_argument_change(&before.arguments, it));
        let names = |is_set: bool| {
            let variables = self
                .variables
                .iter()
                .filter(|(_, value)| value.is_some() == is_set);
            let names: Vec<String> = variables.map(|(name, _)| format!("`{name}`")).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let set = names(true).map(|names| format!("with a new value for {names}"));
        let removed = names(false).map(|names| format!("without {names}"));
        let parts: Vec<String> = [arguments, set, removed].into_iter().flatten().collect();
        (!parts.is_empty()).then(|| parts.join(" and "))
    }

    /// Removes the new values from the database's output.
    pub fn redact(&self, text: &str) -> String {
        let arguments = self.arguments.as_deref().unwrap_or_default();
        let masked = arguments.iter().zip(mask_arguments(arguments));
        let secrets = masked
            .filter(|(word, masked)| *word != masked)
            .map(|(word, _)| {
                let joined = word.strip_prefix("--").and_then(|it| it.split_once('='));
                joined.map_or(word.as_str(), |(_, value)| value)
            });
        let values = self.variables.values().flatten().map(String::as_str);
        mask_values(text, secrets.chain(values))
    }
}

impl FileEdit {
    /// Compares two evaluations of a file with the settings that the process manager has `stored`.
    pub fn find(
        earlier: &LaunchSettings,
        current: &LaunchSettings,
        stored: &LaunchSettings,
    ) -> Self {
        let (all, mut found) = ([earlier, current, stored], Self::default());
        if found.record(ARGUMENTS_KEY, all.map(|it| Some(&it.arguments))) {
            found.edit.arguments = Some(current.arguments.clone());
        }
        for name in earlier.variables.keys().chain(current.variables.keys()) {
            if found.record(name, all.map(|it| it.variables.get(name))) {
                let value = current.variables.get(name).cloned();
                found.edit.variables.insert(name.clone(), value);
            }
        }
        found
    }

    /// Keeps the edits that `other` also has. The rest of both become `overridden`.
    pub fn agree(mut self, other: Self) -> Self {
        let (own, others) = (&self.edit.variables, &other.edit.variables);
        let names = own.keys().chain(others.keys());
        let mut disputed =
            BTreeSet::from_iter(names.filter(|it| own.get(*it) != others.get(*it)).cloned());
        disputed.extend(
            (self.edit.arguments != other.edit.arguments).then(|| ARGUMENTS_KEY.to_owned()),
        );
        for key in &disputed {
            self.withhold(key);
        }
        self.overridden
            .extend(disputed.into_iter().chain(other.overridden));
        self.differing = &self.differing & &other.differing;
        self
    }

    /// Moves a key from the edit to `overridden`.
    pub fn withhold(&mut self, key: &str) {
        let arguments = self.edit.arguments.take_if(|_| key == ARGUMENTS_KEY);
        if self.edit.variables.remove(key).is_some() || arguments.is_some() {
            self.overridden.insert(key.to_owned());
        }
    }

    /// Returns true if the key belongs in the edit. Otherwise, records any difference.
    fn record<T: PartialEq>(
        &mut self,
        key: &str,
        [earlier, current, stored]: [Option<T>; 3],
    ) -> bool {
        if current == stored {
            return false;
        }
        if earlier == stored || earlier.is_none() {
            return true;
        }
        let keys = if earlier == current {
            &mut self.differing
        } else {
            &mut self.overridden
        };
        keys.insert(key.to_owned());
        false
    }
}

impl fmt::Debug for LaunchSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.variables.keys()).finish()
    }
}

impl fmt::Debug for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.variables.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words with `=` are variables, and the others are arguments.
    fn settings(line: &str) -> LaunchSettings {
        let words = || line.split_whitespace();
        LaunchSettings {
            arguments: words()
                .filter(|it| !it.contains('='))
                .map(str::to_owned)
                .collect(),
            variables: words()
                .filter_map(|it| it.split_once('='))
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        }
    }

    #[test]
    fn only_keys_that_changed_in_the_file_are_applied() {
        for (earlier, current, stored, next, overridden, differing) in [
            (
                "-a A=1",
                "-b A=2",
                "-a A=1 SHELL=sh",
                "-b A=2 SHELL=sh",
                "",
                "",
            ),
            ("A=1", "B=1", "A=1 B=shell", "B=1", "", ""),
            ("-a A=1", "-b A=2", "-b A=2", "-b A=2", "", ""),
            (
                "-a A=1",
                "-a A=1 B=1",
                "-x A=shell",
                "-x A=shell B=1",
                "",
                "A args",
            ),
            ("-a A=1", "-b", "-x A=shell", "-x A=shell", "A args", ""),
        ] {
            let found = FileEdit::find(&settings(earlier), &settings(current), &settings(stored));
            assert_eq!(
                settings(stored).with(&found.edit),
                settings(next),
                "{current}"
            );
            assert_eq!(Vec::from_iter(found.overridden).join(" "), overridden);
            assert_eq!(Vec::from_iter(found.differing).join(" "), differing);
        }
    }

    #[test]
    fn values_are_never_shown() {
        let before = settings("-a OLD=former");
        let edit = Edit::between(&before, &settings("-a --token sesame NEW=hushed"));
        assert_eq!(
            edit.describe(&before).unwrap(),
            "with the additional arguments `--token (hidden)` and with a new value for `NEW` and without `OLD`"
        );
        assert_eq!(
            edit.redact("bad 'sesame', hushed"),
            "bad '(hidden)', (hidden)"
        );
    }
}
