//! Tests the rules for files that belong to no known model, with one row of listings for each case.

use aegis_updates_model::data::other_files::OtherFile;

use super::Risk::{Hidden, Mismatched, Unreadable};
use super::*;

/// Parses `PATH=TEXT …`. `x*9` repeats a text, and `!PATH` is a file that the binary opened.
fn files(text: &str) -> OtherFiles {
    let file = |word: &str| {
        let (path, text) = word.split_once('=').unwrap();
        let (text, times) = text.split_once('*').unwrap_or((text, "1"));
        let file = OtherFile {
            was_opened: Some(path.starts_with('!')),
            is_common: path.ends_with("settings"),
            ..OtherFile::of(text.repeat(times.parse().unwrap()).as_bytes())
        };
        (path.trim_start_matches('!').to_owned(), file)
    };
    text.split_whitespace().map(file).collect()
}

#[test]
fn update_loses_only_files_that_vanish_or_collapse() {
    for (after_old, after_new, is_lost) in [
        ("m=[1]", "", true),
        ("m=[1]", r#"m={"items":[]}"#, true),
        (r#"m={"v":1,"items":[7]}"#, r#"m={"v":2,"items":[]}"#, true),
        ("m=N*200", r#"m={"v":2,"items":[]}"#, true),
        ("m=N*200", "m=\0*200", true),
        ("m=N*200", "m=Z*20", true),
        ("m=N*9000", "m=N*170", true),
        ("d/a=[1] d/b=[2]", "d/a=[1]", true),
        ("m=N*200", "m.corrupt=N*200", true),
        ("m=[1] m.bak=[1]", "m.bak=[1]", true),
        (r#"m={"items":[]}"#, "", false),
        ("queues/1.log=x", "", true),
        ("db.log=x*90", "db.log=", false),
        ("m=[1,2]", "m=[2,1]", false),
        ("m=x*90000", "m=N*170", false),
        ("m.json=x*900", "m.json.zst=N*60", false),
        ("d/1.seg=x*90 d/2.seg=x*90", "d/3.seg=x*150", false),
        ("oplog/1.log=x*90", "oplog/2.log=", false),
    ] {
        let lost = collapsed(&files(after_old), &files(after_new));
        assert_eq!(!lost.is_empty(), is_lost, "{after_old} -> {after_new}");
    }
}

/// Returns the first case and the first risk of a row with these columns:
///
/// `copy | baseline | now | after_writer | after_target | flag`
///
/// The first five are listings of `Rollback`, as `files` parses them. A blank has no files, and `?`
/// had no trial. The flag `restores` sets `restores_models`, and `less` sets `target_reads_less`.
fn judge(row: &str) -> (Option<Case>, Option<Risk>) {
    let columns: Vec<&str> = row.split('|').map(str::trim).collect();
    let [copy, baseline, now] = [0, 1, 2].map(|it| files(columns[it]));
    let [writer, target] = [3, 4].map(|it| (columns[it] != "?").then(|| files(columns[it])));
    let rollback = Rollback {
        now: &now,
        copy: &copy,
        baselines: vec![&baseline],
        after_writer: writer.as_ref(),
        after_target: target.as_ref(),
        changes_binary: true,
        restores_models: columns[5] == "restores",
        target_reads_less: columns[5] == "less",
    };
    let suspect = rollback.suspects().pop_first();
    let case = suspect.map(|path| Comparison::of(&rollback).case(path));
    (case, rollback.risks().into_values().next())
}

#[test]
fn rollback_needs_consent_only_for_content_that_the_target_would_miss() {
    for (name, row, expected) in [
        (
            "new model with client writes",
            "| !m=[] | m=[1] | !m=[1] | m=[1] |",
            Some(Hidden),
        ),
        (
            "new model without a baseline",
            "| | m=[1] | !m=[1] | m=[1] |",
            Some(Hidden),
        ),
        (
            "new model with a changed value",
            "| !m=[1] | m=[2] | !m=[2] | m=[2] |",
            Some(Hidden),
        ),
        (
            "new model without records",
            r#"| | m={"items":{},"clock":1} | ? | ? |"#,
            None,
        ),
        (
            "unchanged since the baseline",
            "| !m=N*170 | m=N*170 | ? | ? |",
            None,
        ),
        ("only reordered", "| !m=[1,2] | m=[2,1] | ? | ? |", None),
        (
            "only a timestamp changed",
            r#"| !m={"at":9} | m={"at":10} | ? | ? |"#,
            None,
        ),
        (
            "left behind by an earlier rollback",
            "m=[1] | !m=[1] | m=[1,2] | ? | m=[1,2] |",
            Some(Unreadable),
        ),
        (
            "both binaries have the model",
            "m=[] | !m=[] | m=[1] | !m=[1] | !m=[1] |",
            None,
        ),
        (
            "emptied by the target",
            "m=[1] | !m=N*60 | m=N*60 | !m=N*60 | !m=[] |",
            Some(Unreadable),
        ),
        (
            "renamed by the new release",
            "m=[1] | !m.z=N | m.z=N | !m.z=N | m.z=N |",
            Some(Unreadable),
        ),
        (
            "operator's notes",
            "| | notes=x | notes=x | notes=x |",
            None,
        ),
        (
            "text log",
            "db.log=x | db.log=x | db.log=xx | ? | db.log=xx | restores",
            None,
        ),
        (
            "text log that a restart empties",
            "db.log=x | | db.log=xx | !db.log= | !db.log= | restores",
            Some(Mismatched),
        ),
        (
            "text log that only the target empties",
            "db.log=x | | db.log=xx | !db.log=xx | !db.log= | restores",
            None,
        ),
        (
            "operator's journal, and fewer records",
            "| | journal/a=x | journal/a=x | journal/a=x | less",
            None,
        ),
        (
            "operator's journal, and a restore",
            "| | journal/a=x | journal/a=x | journal/a=x | restores",
            None,
        ),
        ("file of every version", "| | settings=[1] | ? | ? |", None),
        (
            "empty rotated log",
            "| !oplog/1= | oplog/2= | ? | ? | restores",
            None,
        ),
        (
            "rotated log with only a header",
            "| !oplog/1=head | oplog/2=head | ? | ? | restores",
            None,
        ),
        (
            "ignored log, known by its name",
            "| !oplog/1= | oplog/2=x | ? | oplog/2=x |",
            Some(Unreadable),
        ),
        (
            "ignored log, known by being consumed",
            "| !q= | q=x | !q= | q=x |",
            Some(Unreadable),
        ),
        (
            "log that the target applies",
            "q= | !q= | q=x | !q= | !q= |",
            None,
        ),
        (
            "log that the target drops",
            "q= | !q= | q=x | !q= | !q= | less",
            Some(Unreadable),
        ),
        (
            "log that is newer than the restored models",
            "q= | !q= | q=x | !q= | !q= | restores",
            Some(Mismatched),
        ),
        (
            "log that the target applies and rotates",
            "oplog/1= | | oplog/2=x | ? | !oplog/3= |",
            None,
        ),
        (
            "log that the restored models need",
            "oplog/1=x | | oplog/2= | ? | ? | restores",
            Some(Mismatched),
        ),
    ] {
        assert_eq!(judge(row).1, expected, "{name}");
    }
}

#[test]
fn first_matching_row_names_the_case() {
    for (row, expected) in [
        ("m=[1] | | m.z=N | !m.z=N | m.z=N |", Case::Renamed),
        ("| | m=[1] | !m=[1] | m=[1] |", Case::IgnoredModel),
        ("| | m=[1] | ? | m=[1] |", Case::IgnoredPossibleLog),
        ("| !q= | q=x | !q= | q=x | less", Case::IgnoredPossibleLog),
        ("q= | !q= | q=x | !q= | !q= | less", Case::UnappliedLog),
        ("m=[1] | | m=N*60 | !m=N*60 | !m=[] |", Case::Destroyed),
        (
            "q= | | q=x | !q= | !q= | restores",
            Case::LogOfRestoredModels,
        ),
        ("| | notes=x | notes=x | notes=x |", Case::Safe),
    ] {
        assert_eq!(judge(row).0, Some(expected), "{row}");
    }
}
