//! Checks what scripts read from `-o name`, which no manifest describes.

use crate::host::Host;

#[test]
fn journal_list_after_pages_oldest_first() {
    let mut host = Host::new("db1");
    host.start();
    let stdout = |arguments: &str| String::from_utf8(host.run(arguments).stdout).unwrap();
    for _ in 0..3 {
        host.json("token create --role viewer");
    }
    let newest_first = stdout("journal list -o name");
    let cursors: Vec<_> = newest_first.lines().rev().collect();
    let list = format!("journal list --after {} --limit 2", cursors[0]);
    let page = stdout(&format!("{list} -o name"));
    assert_eq!(page.lines().collect::<Vec<_>>(), cursors[1..3]);
    assert_eq!(host.json(&list)["next_cursor"], cursors[2]);
    let hint = String::from_utf8(host.run(&list).stderr).unwrap();
    assert!(hint.contains(&format!("--after {}", cursors[2])), "{hint}");
}

#[test]
fn status_names_the_nodes_and_explain_the_waits() {
    let mut host = Host::new("db1");
    host.start();
    host.json(&format!("plan create {}", host.release("1.1.0")));
    assert_eq!(host.run("status -o name").stdout, b"db1\n");
    assert_eq!(host.run("explain -o name").stdout, b"not_executed\n");
}
