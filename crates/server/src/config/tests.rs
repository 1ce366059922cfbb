//! Tests for loading, overriding, validating and redacting the configuration. Each starts from the
//! annotated example file and overrides keys through simulated environment variables.

use super::check::{check, host_is_local};
use super::example::EXAMPLE;
use super::load::{Error, parse};
use super::{Config, Profile};

fn read(text: &str, variables: &[(&str, &str)]) -> Result<Config, Error> {
    let to_owned_pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    parse(text, "config.toml", variables.iter().map(to_owned_pair))
}

fn problem_keys(text: &str, variables: &[(&str, &str)]) -> Vec<&'static str> {
    let config = read(text, variables).expect("the configuration should parse");
    check(&config).iter().map(|problem| problem.key).collect()
}

#[test]
fn wan_profile_is_valid_with_the_other_defaults() {
    assert!(problem_keys(EXAMPLE, &[("AEGIS_UPDATES_RAFT__PROFILE", "wan")]).is_empty());
}

#[test]
fn http_inventory_alone_names_the_table_for_aegis() {
    let text = format!("{EXAMPLE}\n[database.http.inventory]\n");
    let error = read(&text, &[]).unwrap_err().to_string();
    assert!(error.contains("use [database.inventory.NAME]"), "{error}");
}

#[test]
fn only_uploads_are_allowed_unless_the_file_lists_sources() {
    let sources = |text: &str| read(text, &[]).unwrap().cluster.url_allow;
    assert_eq!(sources(EXAMPLE), ["upload://"]);
    assert_eq!(
        sources(&EXAMPLE.replace("#url_allow", "url_allow")),
        ["upload://", "https://releases.example.com/"]
    );
}

#[test]
fn example_is_valid() {
    assert_eq!(problem_keys(EXAMPLE, &[]), Vec::<&str>::new());
}

#[test]
fn unknown_key_suggests_the_closest_match() {
    let text = EXAMPLE.replace("install_path", "instal_path");
    let Err(Error::UnknownKey { key, nearest, .. }) = read(&text, &[]) else {
        panic!("the unknown key was accepted");
    };
    assert_eq!(
        (key.as_str(), nearest.as_deref()),
        ("instal_path", Some("install_path"))
    );
    let error = read(EXAMPLE, &[("AEGIS_UPDATES_LISTEN__APPI", "127.0.0.1:1")])
        .expect_err("the key is unknown");
    assert!(error.to_string().contains("`api`"), "{error}");
}

#[test]
fn variables_override_the_file() {
    let config = read(
        EXAMPLE,
        &[
            ("AEGIS_UPDATES_LISTEN__API", "127.0.0.1:9999"),
            ("AEGIS_UPDATES_RAFT__PROFILE", "wan"),
            ("AEGIS_UPDATES_CLUSTER__QUORUM_LOSS_GRACE", "30s"),
            ("AEGIS_UPDATES_CLUSTER__MAX_VOTERS", "3"),
            ("AEGIS_UPDATES_DATABASE__ARGUMENTS", "[\"--port\", \"1\"]"),
            // These two are not overrides: one has no `__`, and the other has another prefix.
            ("AEGIS_UPDATES_CONTROL_SOCKET", "/elsewhere"),
            ("AEGIS_ADMIN_PASSWORD__X", "secret"),
        ],
    )
    .expect("the configuration should parse");
    assert_eq!(config.listen.api.port(), 9999);
    assert_eq!(config.raft.profile, Profile::Wan);
    assert_eq!(config.cluster.max_voters, 3);
    assert_eq!(config.database.arguments, ["--port", "1"]);
    assert_eq!(check(&config), []);
}

#[test]
fn invalid_value_names_its_key() {
    let problems_with = |name, value| problem_keys(EXAMPLE, &[(name, value)]);
    for (name, value, key) in [
        ("AEGIS_UPDATES_LISTEN__API", "0.0.0.0:7460", "listen.api"),
        (
            "AEGIS_UPDATES_LISTEN__PROBES",
            "127.0.0.1:7460",
            "listen.probes",
        ),
        (
            "AEGIS_UPDATES_LISTEN__MEMBERS",
            "0.0.0.0:7461",
            "listen.members_advertised",
        ),
        (
            "AEGIS_UPDATES_CLUSTER__QUORUM_LOSS_GRACE",
            "1s",
            "cluster.quorum_loss_grace",
        ),
        ("AEGIS_UPDATES_HOOKS__STOP", "[\"true\"]", "hooks.stop"),
        ("AEGIS_UPDATES_RAFT__HEARTBEAT", "300ms", "raft"),
        (
            "AEGIS_UPDATES_CLUSTER__MAX_VOTERS",
            "4",
            "cluster.max_voters",
        ),
        (
            "AEGIS_UPDATES_DATABASE__ADDRESS",
            "127.0.0.1:9090",
            "database.address",
        ),
        (
            "AEGIS_UPDATES_DATABASE__INSTALL_PATH",
            "aegis-server",
            "database.install_path",
        ),
        ("AEGIS_UPDATES_DATABASE__ADAPTER", "http", "database.http"),
        (
            "AEGIS_UPDATES_ORIGINS__PROXY",
            "proxy:3128",
            "origins.proxy",
        ),
    ] {
        assert_eq!(problems_with(name, value), [key], "{name}={value}");
    }
    let plaintext_allowed = [
        ("AEGIS_UPDATES_LISTEN__API", "0.0.0.0:7460"),
        ("AEGIS_UPDATES_LISTEN__INSECURE_PLAINTEXT", "true"),
    ];
    assert_eq!(
        problem_keys(EXAMPLE, &plaintext_allowed),
        Vec::<&str>::new()
    );
}

#[test]
fn output_contains_no_secrets() {
    // `horse` is the secret in every value.
    let text = EXAMPLE.replace(
        "\ninstall_path",
        "\nenvironment = { PASSWORD = \"horse\" }\nhttp = { health = { url = \"http://a:horse@db/?key=horse\" } }\ninstall_path",
    );
    let proxy = [("AEGIS_UPDATES_ORIGINS__PROXY", "http://a:horse@proxy:3128")];
    let mut config = read(&text, &proxy).expect("the configuration should parse");
    assert!(!format!("{config:?}").contains("horse"));
    let http = config.database.http.clone().expect("the table is set");
    assert!(!format!("{http:?}").contains("horse"));
    config.hide_secrets();
    let shown = toml::to_string(&config).expect("the configuration serializes");
    assert!(
        shown.contains("PASSWORD") && shown.contains("//proxy:3128") && !shown.contains("horse"),
        "{shown}"
    );
    let address = [("AEGIS_UPDATES_DATABASE__ADDRESS", "http://a:horse@db:9090")];
    assert_eq!(problem_keys(EXAMPLE, &address), ["database.address"]);
}

#[test]
fn variables_take_the_field_type_and_keep_case() {
    let config = read(
        EXAMPLE,
        &[
            ("AEGIS_UPDATES_NODE__NAME", "10"),
            ("AEGIS_UPDATES_DATABASE__NODE_ID", "true"),
            ("AEGIS_UPDATES_DATABASE__OPEN_FILES", "4096"),
            ("AEGIS_UPDATES_DATABASE__MANAGER", "pm2"),
            ("AEGIS_UPDATES_DATABASE__ENVIRONMENT__My__Password", "1234"),
        ],
    )
    .expect("the configuration should parse");
    assert_eq!(config.node.name.to_string(), "10");
    assert_eq!(config.database.node_id.as_deref(), Some("true"));
    assert_eq!(config.database.open_files, Some(4096));
    let environment = config.database.environment.into_iter();
    let expected = ("My__Password".to_owned(), "1234".to_owned());
    assert_eq!(environment.collect::<Vec<_>>(), [expected]);
    let wrong = [("AEGIS_UPDATES_CLUSTER__MAX_VOTERS", "many-secrets")];
    assert!(read(EXAMPLE, &wrong).is_err());
}

#[test]
fn advertised_database_address_must_not_be_loopback() {
    let remote_members = ("AEGIS_UPDATES_LISTEN__MEMBERS", "192.0.2.1:7461");
    let inferred = read(EXAMPLE, &[remote_members]).expect("the configuration should parse");
    assert_eq!(inferred.database.told_address(), "http://192.0.2.1:9090");
    let by_name = (
        "AEGIS_UPDATES_LISTEN__MEMBERS_ADVERTISED",
        "db1.example:7461",
    );
    let inferred = read(EXAMPLE, &[by_name]).expect("the configuration should parse");
    assert_eq!(inferred.database.told_address(), "http://db1.example:9090");
    let loopback = (
        "AEGIS_UPDATES_DATABASE__ADDRESS_ADVERTISED",
        "http://127.0.0.1:9090",
    );
    assert_eq!(
        problem_keys(EXAMPLE, &[remote_members, loopback]),
        ["database.address_advertised"]
    );
    let advertised = (
        "AEGIS_UPDATES_DATABASE__ADDRESS_ADVERTISED",
        "http://192.0.2.1:9090",
    );
    assert_eq!(
        problem_keys(EXAMPLE, &[remote_members, advertised]),
        Vec::<&str>::new()
    );
    for local in [
        "localhost:1",
        "http://[::1]:9090/",
        "0.0.0.0:1",
        "127.1.2.3",
    ] {
        assert!(host_is_local(local), "{local}");
    }
    assert!(!host_is_local("http://db-1.example:9090"));
}
