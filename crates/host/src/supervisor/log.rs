//! The database's log files. It writes into a file and never into a pipe, whose reader could be gone.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::files::{Error, at};

const NOWHERE: &str = "/dev/null";
/// A thousand usual lines, and little enough for one message between members.
const TAIL_MAX: u64 = 256 * 1024;

/// For a process's output: each write lands at the end, also after the file was emptied. Who cannot have a log
/// runs without one: nobody is helped by a database that is down as well.
pub fn open(path: &Path) -> Result<File, Error> {
    // Else that fails, and is told here.
    let _ = path.parent().map(fs::create_dir_all);
    let log = OpenOptions::new().create(true).append(true).open(path);
    log.or_else(|error| {
        tracing::error!(%error, path = %path.display(), "failed to open the log file; output is discarded until the next start");
        OpenOptions::new().write(true).open(NOWHERE)
    })
    .map_err(at("open", NOWHERE.as_ref()))
}

/// Empties a log that has grown beyond `size_max` after copying it to `.1`, the older ones moving up. The
/// database keeps its descriptor; what it writes between copy and emptying is lost, a line or two.
pub fn rotate(path: &Path, size_max: u64, kept: u32) -> Result<bool, Error> {
    let Ok(metadata) = fs::metadata(path) else {
        return Ok(false);
    };
    if metadata.len() <= size_max {
        return Ok(false);
    }
    let older = kept.saturating_sub(1);
    for number in (1..older).rev() {
        let from = numbered(path, number);
        if from.exists() {
            let to = numbered(path, number + 1);
            fs::rename(&from, &to).map_err(at("rename to", &to))?;
        }
    }
    let copied = if older > 0 {
        let first = numbered(path, 1);
        fs::copy(path, &first).map_err(at("copy the log to", &first))
    } else {
        Ok(0)
    };
    // Emptied even if there was no room for the copy: a full disk would stop the database itself.
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|file| file.set_len(0))
        .map_err(at("truncate the log", path))?;
    copied.map(|_| true)
}

/// Its last lines, so many at most. The database may write to this directory, so no link is followed to a file that only
/// the daemon may read. Blocking.
pub fn tail(path: &Path, most: usize) -> io::Result<Vec<String>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let begin = file.metadata()?.len().saturating_sub(TAIL_MAX);
    file.seek(SeekFrom::Start(begin))?;
    let mut bytes = Vec::new();
    file.take(TAIL_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // Reading began in the middle of a line.
    let lines: Vec<&str> = text.lines().skip(usize::from(begin > 0)).collect();
    let last = lines.iter().skip(lines.len().saturating_sub(most));
    Ok(last.map(|line| (*line).to_owned()).collect())
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    crate::files::beside(path, "", &format!(".{number}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn the_tail_has_whole_lines_and_follows_no_link() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("log"), directory.path().join("link"));
        let long = "x".repeat(TAIL_MAX as usize);
        fs::write(&path, format!("{long}\none\ntwo\nthree\n")).unwrap();
        assert_eq!(tail(&path, 2).unwrap(), ["two", "three"]);
        assert_eq!(tail(&path, 9).unwrap(), ["one", "two", "three"]);
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(tail(&link, 2).is_err());
    }

    #[test]
    fn a_grown_log_is_emptied_under_its_writer_and_the_oldest_falls_off() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("database.log");
        let mut writer = open(&path).unwrap();
        for round in 0..6 {
            writeln!(writer, "round {round}").unwrap();
            assert!(!rotate(&path, 100, 5).unwrap(), "small logs stay");
            assert!(rotate(&path, 4, 5).unwrap());
        }
        writeln!(writer, "now").unwrap();
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!(
            read(&path),
            "now\n",
            "no hole of zeros where the old text was"
        );
        for (number, round) in [(1, 5), (2, 4), (3, 3), (4, 2)] {
            assert_eq!(read(&numbered(&path, number)), format!("round {round}\n"));
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 5);
    }
}
