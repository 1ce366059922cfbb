//! Tests the Bash completion script in Bash itself.

use std::process::Command;

#[test]
fn bash_completes_subcommands_and_flags() {
    for (words, expected) in [
        ("no", "node"),
        ("node dr", "drain"),
        ("node drain db1 --wa", "--wait"),
    ] {
        let script = format!(
            r#"source <("$0" completions bash); COMP_WORDS=(aegis-updates {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            $(complete -p aegis-updates | sed 's/.*-F //') "${{COMP_WORDS[-1]}}" "${{COMP_WORDS[-2]}}"; echo -n "${{COMPREPLY[*]}}""#
        );
        let output = Command::new("bash")
            .args(["-c", &script, env!("CARGO_BIN_EXE_aegis-updates")])
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            expected,
            "{output:?}"
        );
    }
}
