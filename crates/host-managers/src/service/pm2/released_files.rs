//! Reads PM2's saved list as a released build left it.

use std::path::Path;

use aegis_updates_host_os::testing::read_released_file;
use serde_json::Value;

use super::kill_timeout;
use super::program::executable_of;

#[test]
fn saved_entry_of_a_moved_node_is_recognized() {
    for (path, text) in read_released_file("/dump.pm2") {
        let entries: Vec<Value> = serde_json::from_str(&text).unwrap();
        let entry = entries
            .iter()
            .find(|it| it["name"] == "aegis-axonml")
            .unwrap();
        let private_copy = Path::new("/opt/aegis-updates/axonml/aegis-server");
        assert_eq!(executable_of(entry), private_copy);
        let overwrites = path.starts_with("033b9599");
        assert_eq!(kill_timeout::was_overwritten(entry), overwrites, "{path}");
    }
}
