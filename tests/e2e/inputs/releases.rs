//! Tests which file a request selects, and the forms in which releases are published.

use std::fs;
use std::os::unix::fs::symlink;

use aegis_updates_testbed::cluster::Options;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::timings::Timings;

use super::{allow_uploads, cluster, run_cases};

#[tokio::test(flavor = "multi_thread")]
async fn request_selects_the_intended_build() {
    let cases = [
        (
            "mistyped digest is not remembered",
            r#"mint 1.1.0 1.1.0/db; (cd 1.1.0; sha256sum db > SHA256SUMS)
            au cluster set --release-source "$WEB/{version}/db"
            fails roll 1.1.0 --sha256 $(sha /bin/true)
            says "$(sha 1.1.0/db | cut -c-8).* selected by the release source and the checksum file" preview 1.1.0"#,
        ),
        (
            "build metadata selects the upload",
            r#"for build in fips plain; do mint 1.5.0+$build $build; au release upload 1.5.0+$build $build; done
            roll 1.5.0+fips; cmp $INSTALLED fips"#,
        ),
        (
            "ambiguous or unknown build is refused",
            r#"says 'several builds: 1.5.0.fips, 1.5.0.plain' preview 1.5.0; fails preview 1.5.0+other"#,
        ),
        (
            "version among other words",
            r#"mint '1.8.0 (abc123)' worded; roll 1.8.0 --file worded; cmp $INSTALLED worded
            mint release-1.7.0 older; says older preview 1.7.0 --file older"#,
        ),
    ];
    run_cases(&cluster().await, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn preview_reads_published_forms_and_names_the_rest() {
    let cases = [
        (
            "archive without a suffix",
            r#"mint 1.1.0 z/database; cp /bin/true z/dbctl; tar -C z -cf - . | gzip -1 > download
            says "binary [./]*database .$(sha z/database | cut -c-8)" preview 1.1.0 --url $WEB/download --sha256 $(sha download)"#,
        ),
        (
            "unsupported files",
            r#"printf '!<arch>\ndebian-binary' > a.deb; echo '<html>Sign in</html>' > page; : > nothing
            for pair in a.deb:Debian page:web.page nothing:empty; do
                says ${pair#*:} preview 1.1.0 --url $WEB/${pair%:*} --sha256 $(sha ${pair%:*})
            done"#,
        ),
        (
            "windows and durations",
            r#"for window in 'mon-fri 2am-4am' 'daily 22:00-24:00' 'sat, sun 02:00-04:00 Europe/Berlin'; do
                says 'only within the window' preview 1.1.0 --url $WEB/z/database --sha256 $(sha z/database) --window "$window" --soak '1 min'
            done"#,
        ),
        (
            "viewer's preview stores nothing",
            r#"new_token reader viewer; mint 1.2.0 y/database; tar -C y -cf - . | gzip -1 > y.tar.gz
            body='{"version": "1.2.0", "binary_url": "'$WEB/y.tar.gz'", "sha256": "'$(sha y.tar.gz)'"}'
            previewed() { [ $(code reader /api/v1/updates/plans/preview -m 20 -d "$body") = 200 ]; }
            within 30 previewed; fails grep -E "$(sha y.tar.gz)|$(sha y/database)" <(find $(dirname $CONFIG))"#,
        ),
        (
            "slow origin",
            r#"python3 - > port <<'END' 2> /dev/null &
import http.server, time
class Slow(http.server.SimpleHTTPRequestHandler):
    def send_head(self):
        time.sleep(3)
        return super().send_head()
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Slow)
print(server.server_port, flush=True)
server.serve_forever()
END
            trap "kill $!" EXIT; within 10 test -s port; slow=http://127.0.0.1:$(cat port); au cluster set --url-allow $WEB/,$slow/
            sha256sum z/database | sed s,z/,, > z/SHA256SUMS; preview 1.1.0 --url $slow/z/database > seen || true
            says 'selected by the given URL' cat seen; sed -i '/^Direct clients/d' seen; fails grep cannot seen"#,
        ),
        (
            "unrestricted origins",
            r#"warning='any https:// URL.*cluster set --url-allow'
            fails says "$warning" au doctor --config $CONFIG; au cluster set --url-allow $WEB/,https://
            says "$warning" au doctor --config $CONFIG
            says "$warning" preview 1.1.0 --url $WEB/z/database --sha256 $(sha z/database)
            au cluster set --url-allow $WEB/,https://,upload://
            says 'from upload:' preview 1.1.9 --file z/database
            fails says "$warning" preview 1.1.9 --file z/database"#,
        ),
        (
            "database that shares the daemon's user",
            "says 'warn database user' au doctor --config $CONFIG",
        ),
    ];
    run_cases(&cluster().await, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrected_archive_with_the_same_binary_installs_its_own_files() {
    let mut use_release_link = |host: &mut Host| {
        fs::create_dir_all(host.directory.join("first/bin")).unwrap();
        let link = host.directory.join("current");
        symlink("first", &link).unwrap();
        host.release_link = Some(link);
    };
    let options = Options::default().customize(&mut use_release_link);
    let cluster = stage::form(stage::tools(Timings::DEMO), options).await;
    allow_uploads(&cluster).await;
    let script = r#"mint 1.1.0 z/bin/database
        for text in wrong corrected; do echo $text > z/schema; tar -cf - z | gzip -1 > $text.tar.gz; done
        install() { roll 1.1.0 --nodes n1 --url $WEB/$1.tar.gz --sha256 $(sha $1.tar.gz); }
        install wrong; fails install corrected
        au rollback; install corrected; grep corrected $(dirname $INSTALLED)/../schema"#;
    run_cases(&cluster, &[("corrected archive", script)]).await;
}
