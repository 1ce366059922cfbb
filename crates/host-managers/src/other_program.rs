//! Detects a service that would start another build of the database than the managed file, because
//! a link has moved or `ExecStart=` was edited. A plan could neither find nor verify that process.

use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, resolve_install_path, shell_quote};

/// A wrapper that passes its arguments on, or has the database's name, is far smaller than this
/// fraction of the database.
const SIZE_DIVISOR: u64 = 4;

#[derive(Debug)]
pub(crate) struct OtherProgram {
    program: PathBuf,
    managed: PathBuf,
    /// The managed binary is not running, so the other one may have opened the data.
    may_have_run: bool,
}

impl OtherProgram {
    /// Returns `None` if `program` leads to the managed file, or may be a wrapper. `configured` is the
    /// unit's command line, and `running` that of the database's process. Blocking.
    pub(crate) fn find(
        install: &Install,
        program: &Path,
        configured: Option<&str>,
        running: &[String],
    ) -> Option<Self> {
        if !program.is_absolute() || install.is_own(program) || install.is_shared(program) {
            return None;
        }
        let managed = install.shared().unwrap_or(install.program());
        let is_direct = running.split_first().is_some_and(|(first, arguments)| {
            let configured = configured.and_then(|it| it.split_once(' '));
            Path::new(first) == program
                || configured.is_some_and(|(_, it)| it == arguments.join(" "))
        });
        let is_no_wrapper = match program.metadata() {
            Ok(file) => file.len() >= install.program().metadata().ok()?.len() / SIZE_DIVISOR,
            // The daemon's sandbox may only hide the file.
            Err(_) => {
                is_direct
                    && program
                        .ancestors()
                        .any(|it| it.is_symlink() && !it.exists())
            }
        };
        let is_database = is_direct || stem(&resolve_install_path(program)) == stem(managed);
        (is_no_wrapper && is_database).then(|| Self {
            program: program.into(),
            managed: managed.into(),
            may_have_run: running.is_empty(),
        })
    }

    /// Returns the link in the program's path, and the target that leads to the managed file.
    fn moved_link(&self) -> Option<(&Path, &Path)> {
        let mut pairs = self.program.ancestors().zip(self.managed.ancestors());
        pairs
            .find(|(link, _)| link.is_symlink())
            .filter(|(link, target)| {
                // A link at the top level, such as `/bin`, belongs to the system.
                link.components().count() > 2
                    && link != target
                    && self.program.strip_prefix(link) == self.managed.strip_prefix(target)
            })
    }
}

/// Returns a file's name without a version or an extension.
fn stem(path: &Path) -> Option<&str> {
    let mut parts = path
        .file_name()?
        .to_str()?
        .split(|it: char| it.is_ascii_digit() || it == '.');
    Some(parts.next()?.trim_end_matches(['-', '_', 'v']))
}

/// Follows the name of the process manager.
impl fmt::Display for OtherProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        let (other, managed) = (
            quote(&resolve_install_path(&self.program)),
            quote(&self.managed),
        );
        write!(
            f,
            "would start {other}, which aegis-updates does not manage. "
        )?;
        if self.may_have_run {
            return write!(
                f,
                "If it has not run yet, make the service start {managed} again. Otherwise, give this node its own copy of it, \
                 name that in the service and in `database.install_path`, remove `database.shared_path`, and restart the daemon"
            );
        }
        match self.moved_link() {
            Some((link, target)) => write!(f, "Run `ln -sfn {} {}`", quote(target), quote(link))?,
            None => write!(f, "Make it start {managed} again")?,
        }
        write!(
            f,
            ". To install that release, then run `aegis-updates roll VERSION --file {other}`"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn other_build_is_found_and_a_wrapper_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        for (name, size) in [
            ("1/db", 100),
            ("2/db", 120),
            ("2/next", 120),
            ("2/db-v2.0", 90),
            ("shim/db", 5),
        ] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), vec![0; size]).unwrap();
        }
        for (link, target) in [("same", "1"), ("moved", "2"), ("broken", "3")] {
            symlink(target, root.join(link)).unwrap();
        }
        let install = Install::from(root.join("1/db"));
        for (program, line, advice) in [
            ("same/db", "x -p", None),
            ("moved/db", "x -p", Some("ln -sfn")),
            ("broken/db", "x -p", Some("ln -sfn")),
            ("2/next", "x -p", Some("Make it start")),
            ("2/db-v2.0", "x --other", Some("Make it start")),
            ("2/next", "x run -- db -p", None),
            ("shim/db", "x -p", None),
            ("hidden/db", "x -p", None),
        ] {
            let found = OtherProgram::find(
                &install,
                &root.join(program),
                Some(line),
                &["db".into(), "-p".into()],
            );
            assert_eq!(found.is_some(), advice.is_some(), "{program}: {line}");
            assert!(
                found
                    .zip(advice)
                    .is_none_or(|(it, advice)| it.to_string().contains(advice))
            );
        }
    }
}
