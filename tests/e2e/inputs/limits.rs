//! Tests that input above a size limit is refused before it is read in full or stored.

use super::{cluster, run_cases};

#[tokio::test(flavor = "multi_thread")]
async fn oversized_input_is_refused() {
    let cases = [
        (
            "endless line",
            r#"ulimit -d 524288 -f 1024
            says 'line 1 exceeds the limit of 8 MiB' au journal verify /dev/zero
            says 'line 1 exceeds the limit of 8 MiB' au cluster restore - < /dev/zero
            says 'line 1 exceeds the limit of 128 MiB' au cluster restore <(printf '{"backup"'; cat /dev/zero)
            yes | says 'not a complete backup' au cluster restore -"#,
        ),
        (
            "endless file",
            r#"ulimit -d 524288
            says 'limit of 16 MiB' au --endpoint $API --token-file - status < /dev/zero
            says 'limit of 16 MiB' au cluster rotate-ca --ca-certificate /dev/zero --ca-key /dev/zero
            says 'limit of 1 MiB' au config check --config /dev/zero
            truncate -s 2M large.env
            sed "s|^\[database\]|&\nenvironment_file = \"$PWD/large.env\"|" $CONFIG > large.toml
            says 'limit of 1 MiB' au config check --config large.toml"#,
        ),
        (
            "backup from a pipe",
            r#"au cluster backup > saved
            says 'Restore the state' $UPDATER cluster restore <(cat saved) < /dev/null"#,
        ),
        (
            "backup saved on Windows",
            r#"au cluster backup | sed 's/$/\r/' > crlf
            printf '\xef\xbb\xbf' | cat - crlf > marked
            iconv -f UTF-8 -t UTF-16 crlf > wide
            for file in crlf marked wide; do
                says 'Restore the state' $UPDATER cluster restore $file < /dev/null
                says 'Restore the state' $UPDATER cluster restore <(cat $file) < /dev/null
            done"#,
        ),
        (
            "long version",
            r#"mint 1.1.0 binary; longest=1.1.0-$(printf 'a%.0s' {1..249})
            au release upload $longest binary
            says 'limit of 255' au release upload ${longest}a binary
            says 'limit of 255' preview ${longest}a --url $WEB/binary --sha256 $(sha binary)"#,
        ),
        (
            "long setting",
            r#"long=$(printf 'a%.0s' {1..9000})
            says 'url_allow. exceeds' au cluster set --url-allow upload://,$WEB/$long
            au cache set key $long --epoch 1"#,
        ),
        (
            "upload whose body never arrives",
            r#"new_token ops operator
            put() { curl -s -m 30 -X PUT -H "Authorization: Bearer $(cat ops.token)" -H "Content-Length: $1" "$API/api/v1/updates/artifacts/$(sha ops.token)$2"; }
            says 4294967296 put 4294967297 ''
            says malformed_version put 1000 '?version=latest'"#,
        ),
    ];
    run_cases(&cluster().await, &cases).await;
}
