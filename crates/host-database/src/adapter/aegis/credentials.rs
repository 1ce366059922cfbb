//! A user name and password, and the file that holds them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use crate::adapter::Error;

/// A database login. `Debug` hides both fields.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub username: String,
    pub password: String,
}

impl Credentials {
    /// Returns the administrator's login from the database's environment. Aegis uses it only to create
    /// a missing user, so the password can be out of date.
    pub fn from_environment(environment: &BTreeMap<String, String>) -> Option<Self> {
        let variable = |name: &str| {
            let value = environment.get(name)?;
            // The credentials file has one line for each value.
            (!value.is_empty() && !value.contains(['\n', '\r'])).then(|| value.clone())
        };
        Some(Self {
            username: variable("AEGIS_ADMIN_USERNAME")?,
            password: variable("AEGIS_ADMIN_PASSWORD")?,
        })
    }

    /// Returns the text that `from_file` reads.
    pub fn to_text(&self) -> String {
        format!("{}\n{}\n", self.username, self.password)
    }

    /// Reads a file with two lines: the user name and the password. Blank lines may follow.
    /// Whitespace around the user name is ignored, but it may be part of a password. Blocking.
    pub fn from_file(path: &Path) -> Result<Self, Error> {
        let invalid = |why: String| Error::Credentials {
            path: path.to_owned(),
            why,
        };
        let text = aegis_updates_host_os::files::read_text(path)
            .map_err(|error| invalid(format!("cannot be read: {error}")))?;
        let mut lines = text.lines();
        match (
            lines.next().map(str::trim),
            lines.next(),
            lines.find(|it| !it.trim().is_empty()),
        ) {
            (Some(username), Some(password), None) if !username.is_empty() => Ok(Self {
                username: username.to_owned(),
                password: password.to_owned(),
            }),
            _ => Err(invalid(
                "must have two lines: the user name and the password".to_owned(),
            )),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_file_needs_two_lines_and_stays_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("user");
        std::fs::write(&path, "\u{feff}\tadmin \r\ncorrect horse battery \n\r\n \n").unwrap();
        let credentials = Credentials::from_file(&path).unwrap();
        assert_eq!(credentials.username, "admin");
        assert_eq!(credentials.password, "correct horse battery ");
        assert!(!format!("{credentials:?}").contains("horse"));
        for bad in ["", "admin\n", "a\nb\nc\n", "a\nb\n\nc", " \npassword\n"] {
            std::fs::write(&path, bad).unwrap();
            let error = Credentials::from_file(&path).unwrap_err().to_string();
            assert!(
                error.contains("two lines") && !error.contains("password\n"),
                "{error}"
            );
        }
    }
}
