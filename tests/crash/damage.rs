//! Flips one bit in a host's staged binary, backup or ledger. A corrupt binary must never be
//! installed, and a file that can be downloaded or rebuilt must be repaired.

use std::fs;
use std::path::{Path, PathBuf};

use tokio::runtime::Runtime;

use crate::job::{Act, Job, Laid, new, old};
use crate::tally::Tally;

/// The number of positions to test. They are spread evenly from the first byte to the last.
const PLACES: usize = 9;

/// The file to corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// The staged binary, which is downloaded again.
    Staged,
    /// The only copy of the previous binary. The rollback fails and the new binary stays installed.
    Kept,
    /// The ledger, which its mirror replaces. If both are corrupt, the host must not act, because
    /// it would rely on an old or wrong ledger.
    Ledger,
}

#[test]
fn a_flipped_bit_is_found_before_anything_rests_on_it() {
    let mut tally = Tally::new("bit-flips");
    for victim in [Victim::Staged, Victim::Kept, Victim::Ledger] {
        for place in 0..PLACES {
            let name = format!("{victim:?}");
            match play(victim, place) {
                Ok(left) => tally.ran(&name, Ok(left.to_owned())),
                Err(why) => tally.ran(&name, Err(format!("place {place}: {why}"))),
            }
        }
    }
    tally.end();
}

fn play(victim: Victim, place: usize) -> Result<&'static str, String> {
    let root = tempfile::tempdir().unwrap();
    let job = Job::lay(root.path());
    let laid = Laid::of(&job);
    let url = format!("file://{}/origin/release", root.path().display());
    let runtime = Runtime::new().unwrap();
    runtime.block_on(job.run(Act::Update, &url))?;
    match victim {
        Victim::Staged => {
            runtime.block_on(job.run(Act::RollBack, &url))?;
            flip(&file(root.path(), "artifacts", &new().to_string()), place);
            runtime.block_on(job.run(Act::Update, &url))?;
            expect(&job, &laid, "new")
        }
        Victim::Kept => {
            flip(&file(root.path(), "backups", &old().to_string()), place);
            refused(runtime.block_on(job.run(Act::RollBack, &url)))?;
            expect(&job, &laid, "new")
        }
        Victim::Ledger => {
            flip(&file(root.path(), "ledger", "ledger.json"), place);
            runtime.block_on(job.run(Act::Update, &url))?;
            for name in ["ledger.json", "ledger.json.mirror"] {
                flip(&file(root.path(), "ledger", name), place);
            }
            refused(runtime.block_on(job.run(Act::RollBack, &url)))?;
            expect(&job, &laid, "new")
        }
    }
}

fn refused(outcome: Result<(), String>) -> Result<(), String> {
    match outcome {
        Err(_) => Ok(()),
        Ok(()) => Err("the damage was not noticed".to_owned()),
    }
}

fn expect(job: &Job, laid: &Laid, wanted: &'static str) -> Result<&'static str, String> {
    match job.look(laid)? {
        found if found == wanted => Ok(found),
        found => Err(format!("{found} is installed, not {wanted}")),
    }
}

fn file(root: &Path, directory: &str, name: &str) -> PathBuf {
    root.join(directory).join(name)
}

fn flip(path: &Path, place: usize) {
    let mut bytes = fs::read(path).unwrap();
    let at = (bytes.len() - 1) * place / (PLACES - 1);
    bytes[at] ^= 1 << (place % 8);
    fs::write(path, bytes).unwrap();
}
