//! A lab host with Aegis's own layout and the functions of `tests/lab/{operator,advice}.sh`.

use std::fs;
use std::path::Path;

use crate::host_setups::host::Host;
use crate::real_aegis::one_host::layout::{Layout, Manager};
use crate::real_aegis::{NEW, OLD, prebuilt_server};
use crate::rounds::data::releases::with_hook;

pub struct Machine(Layout);

impl Machine {
    /// The node on port `in_memory` has no `--data-dir`.
    pub fn boot(manager: Manager, in_memory: Option<u16>) -> Self {
        let machine = Self(Layout::boot(manager, in_memory));
        machine.run(&format!("echo OLD={OLD} NEW={NEW} >> /opt/layout.sh"));
        machine.load("operator.sh");
        machine.load("advice.sh");
        machine
    }

    /// Makes the functions of a file in `tests/lab` available to later scripts.
    pub fn load(&self, name: &str) {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab");
        self.host()
            .copy(&directory.join(name), &format!("/opt/{name}"));
        self.run(&format!("echo . /opt/{name} >> /opt/layout.sh"));
    }

    /// Stores `NEW` as `/releases/NAME`, with shell code that runs at each of its starts.
    pub fn add_release(&self, name: &str, hook: &str) {
        let binary = fs::read(prebuilt_server(NEW).path).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, with_hook(&binary, hook)).unwrap();
        self.host().copy(file.path(), &format!("/releases/{name}"));
    }

    pub fn host(&self) -> &Host {
        &self.0.host
    }

    pub fn run(&self, script: &str) -> String {
        self.0.run(script)
    }

    pub fn reboot(&self) {
        self.run("shut_down");
        self.host().cut_power();
        self.host().power_on();
    }
}
