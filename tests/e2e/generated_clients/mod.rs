//! Generates clients from a daemon's OpenAPI document, with the commands in the HTTP API reference.
//! Each unedited client then uploads a release, rolls three nodes and reads the history.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::support::release::reference_node;
use tempfile::TempDir;
use tokio::process::Command;

use crate::http_page;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openapi-python-client: cargo xtask test --real"]
async fn python_client_rolls_an_upload() {
    let python = installed("TESTED_PYTHON");
    let project = TempDir::new().unwrap();
    roll(
        project.path(),
        python.parent().unwrap(),
        "Python",
        r#"cp "$SOURCES/roll.py" .; python3 -B roll.py"#,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openapi-typescript: cargo xtask test --real"]
async fn typescript_client_rolls_an_upload() {
    let modules = installed("TESTED_OPENAPI_TYPESCRIPT");
    let project = TempDir::new().unwrap();
    std::os::unix::fs::symlink(&modules, project.path().join("node_modules")).unwrap();
    roll(
        project.path(),
        &modules.join(".bin"),
        "TypeScript",
        r#"cp "$SOURCES/roll.mts" .
        tsc --strict --skipLibCheck --module nodenext --target es2022 roll.mts
        node roll.mjs"#,
    )
    .await;
}

fn installed(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable).map(PathBuf::from);
    path.unwrap_or_else(|| panic!("this test needs {variable}: cargo xtask test --real"))
}

/// Generates the client for `language` in `project`, and checks that `script` updates every node.
async fn roll(project: &Path, programs: &Path, language: &str, script: &str) {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let allow_uploads = ["--yes", "cluster", "set", "--url-allow", "upload://"];
    stage::run_cli_ok(&cluster, "n1", &allow_uploads).await;
    let release = project.join("release");
    let recipe = Recipe::healthy("1.1.0");
    recipe.build(&reference_node(), &release).await.unwrap();

    let address = cluster.hosts[0].ports.api.address();
    let generate = http_page::commands(language).replace("127.0.0.1:7460", &address);
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let sources = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/generated_clients");
    let status = Command::new("bash")
        .args(["-ec", &format!("{generate}{script}")])
        .current_dir(project)
        .env("PATH", path)
        .env("SOURCES", sources)
        .env("BASE_URL", format!("http://{address}"))
        .env("TOKEN", &cluster.api.token)
        .status();
    assert!(status.await.unwrap().success());

    let uploaded = fs::read(release).unwrap();
    for host in &cluster.hosts {
        let binary = fs::read(host.install_path()).unwrap();
        assert!(binary == uploaded, "{} was not updated", host.name);
    }
}
