//! Finds a process that shares its PM2 name with another one. A command for that name acts on both.

use aegis_updates_host_os::proc;
use serde_json::Value;

use super::{App, pm2_daemon, rpc};

/// Returns the PM2 ID of process `pid`, if PM2 lists another process under its name. Blocking.
pub(crate) fn id_among_namesakes(app: &App, pid: u32) -> Option<u64> {
    let daemon = pm2_daemon(&app.home)?.pid;
    // The caller may be on a runtime's thread, which cannot block on another runtime.
    let query = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().ok()?;
        runtime.block_on(rpc::list(&app.home, daemon)).ok()
    };
    let list = std::thread::scope(|scope| scope.spawn(query).join().ok()?)?;
    let lineage = Vec::from_iter(proc::ancestors(pid).chain([pid]));
    find_id(&list, &app.name, &lineage)
}

/// `lineage` has the process and its ancestors, because PM2 may have started a wrapper.
fn find_id(list: &str, name: &str, lineage: &[u32]) -> Option<u64> {
    let mut entries: Vec<Value> = serde_json::from_str(list).ok()?;
    entries.retain(|entry| entry["name"] == name);
    let is_own = |entry: &&Value| lineage.iter().any(|pid| entry["pid"] == *pid);
    let own = entries.iter().find(is_own)?;
    own["pm_id"].as_u64().filter(|_| entries.len() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_and_stopped_namesakes_count() {
        let list = r#"[{"name":"db","pm_id":0,"pid":7},{"name":"db","pm_id":1,"pid":8},
            {"name":"web","pm_id":2,"pid":9},{"name":"web","pm_id":3,"pid":0},{"name":"one","pm_id":4,"pid":10}]"#;
        assert_eq!(find_id(list, "db", &[1, 8, 20]), Some(1));
        assert_eq!(find_id(list, "web", &[9]), Some(2));
        assert_eq!(find_id(list, "one", &[10]), None);
    }
}
