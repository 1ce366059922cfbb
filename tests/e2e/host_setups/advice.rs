//! Types the printed advice on one PM2 host with the real Aegis (R19). Its ecosystem file has
//! relative paths, and `env` for development beside `env_production`.

use crate::real_aegis::one_host::layout::{Layout, Manager};

/// Without the file `changed-by-hand`, the operator does not add `--allow-drift`.
const APPLIED_EDIT_IS_NO_DRIFT: &str = r#"edit_variable; rm changed-by-hand
    plan roll $NEW --file /releases/$NEW --nodes axonml "${FAST[@]}""#;

/// The dashboard was left out of the roll, and restarts on the release.
const ROLLBACK_NAMES_WHAT_KEEPS_THE_RELEASE: &str = r#"as_aegis 'pm2 restart aegis-dashboard' > /dev/null
    within 30 serves $NEW 9090; write_records 9090
    roll_back; within 20 status_has "$SHARED.*dashboard"; aegis-updates status | tee status.log
    type_command "$(quoted_command '^aegis-updates roll.*dashboard' status.log) ${FAST[*]}"
    all_serve $OLD; check_records; start_from_file; all_serve $OLD"#;

/// After this restart, PM2's values match no section.
const UNCERTAIN_SECTION_IS_CONFIGURED: &str =
    "as_aegis 'MODE=other pm2 restart aegis-axonml --update-env' > /dev/null
    apply_edit; grep -x ecosystem_env advice";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn set_up_warns_of_the_vault_before_its_question() {
    Layout::boot_with_operator(Manager::Pm2, None).run("decline_set_up_without_export");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn advice_keeps_the_documents_and_the_production_settings() {
    let machine = Layout::boot_with_operator(Manager::Pm2, None);
    machine
        .run("change_layout add_env_sections use_relative_paths; each_node write_records; set_up");
    for case in [
        APPLIED_EDIT_IS_NO_DRIFT,
        ROLLBACK_NAMES_WHAT_KEEPS_THE_RELEASE,
        "apply_edit_by_hand",
        UNCERTAIN_SECTION_IS_CONFIGURED,
    ] {
        machine.run(case);
        machine.run(
            "within 30 all_up; check_records; each_node exits_with 1 has_variable '.*=development'",
        );
    }
}
