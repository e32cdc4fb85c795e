//! Tests states read from an archive, with the real binary. Results that a broker returned before
//! compaction and retention ran must be returned again, by the command line alone and through every
//! broker interface.

use ottla_testkit::require;
use std::path::Path;
use std::process::Command;

use ottla_testkit::dev::Broker;

use crate::OTTLA;

/// Shell helpers. `compacted` writes until the log cleaner has moved the window. `answers` omits
/// the writers, which no archive has.
const VERBS: &str = r#"set -Eeo pipefail; shopt -s inherit_errexit
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
put() { ottla produce -K = -Z "$@"; }
now() { sleep 0.01; date -Ins; sleep 0.01; }
await() { until eval "$1" >/dev/null 2>&1; do sleep 0.1; done; }
pairs() { jq -r '"\(.key)=\(.value)"' | sort | paste -sd' '; }
dump() { ottla state dump -o ndjson "$@" | pairs; }
is() { [ "$1" = "$2" ] || { echo "got $1, wanted $2" >&2; exit 1; }; }
says() {
    local code=0; "${@:3}" >said 2>&1 || code=$?
    [ $code = $1 ] && grep -qzE -- "$2" said || is "$code $(<said)" "$*"
}
answers() { for verb in "dump $1" "digest $1" "get $1 a" "history $1 a"; do
    ottla state $verb -o ndjson "${@:2}" | jq -c 'del(.user, .client_id)'
done; }
compacted() {
    await "put $1 a=late b= ; ottla state window $1 -o ndjson | jq -e '.from != \"$2\"'"
}
alone() { OTTLA_BOOTSTRAP=$NOBODY "$@" --archive archive; }
COMPACT='-c cleanup.policy=compact -c segment.ms=50 -c min.cleanable.dirty.ratio=0'
"#;

fn run(is_continuous: bool, script: &str) {
    run_with(&[], is_continuous, script);
}

fn run_with(more: &[&str], is_continuous: bool, script: &str) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.archive.url={}/archive", folder.path().display());
    let mut settings = [&["log.cleaner.backoff.ms=100"], more].concat();
    if is_continuous {
        settings.extend([&url, "ottla.archive.interval.ms=1000"]);
    }
    let broker = Broker::start_set(&folder.path().join("data"), &settings);
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let bin = Path::new(OTTLA).parent().unwrap().display();
    let output = Command::new("timeout")
        .args(["90", "bash", "-c", &format!("{VERBS}{script}")])
        .env("PATH", format!("{bin}:{}", std::env::var("PATH").unwrap()))
        .envs([("OTTLA_BOOTSTRAP", &broker.address), ("HTTP", &broker.http)])
        .env("NOBODY", nobody.local_addr().unwrap().to_string())
        .current_dir(folder.path())
        .output()
        .unwrap();
    let talk = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{talk}", output.status);
    nobody.set_nonblocking(true).unwrap();
    assert!(nobody.accept().is_err(), "a cluster was asked");
}

#[test]
fn an_archive_alone_answers_as_the_broker_did_also_for_a_topic_that_was_made_anew() {
    require!(CURL, JQ, KCAT);
    let script = r#"ottla topic create t -p 3
        put t a=1 b=1 c=1; put t a=2 c= --transactional-id x; first=$(now)
        put t a=3 d=3; ottla backup create archive; second=$(now)
        one=$(answers t --at $first) two=$(answers t --at $second)
        ottla topic trim t --before end --yes; put t a=4; three=$(answers t)
        says 3 E1701 ottla state dump t --at $first
        says 3 'E2090.*after the.*oldest cut.*newest' alone ottla state dump t --at $second
        ottla backup create archive
        is "$(alone answers t --at $second)" "$two"
        is "$(alone answers t)" "$three"
        says 0 '1 added, 1 changed, 0 removed' alone ottla state diff t --from $first --to $second
        says 0 '0 added, 1 changed, 1 re' ottla state diff t --from $first --live --archive archive
        says 3 'has no key "" at' alone ottla state get t ''
        says 3 'offsets are beyond' alone ottla state dump t --at 0:99,1:0,2:0
        says 3 E2091 alone ottla state dump other
        says 3 'before the topic' alone ottla state dump t --at 2020-01-01

        ottla topic delete t --yes; ottla topic create t -p 1
        says 4 E2093 ottla state revert t --at $first --yes --archive archive
        ottla topic delete t --yes; ottla topic create t -p 3
        put t a=new b=new c=new; ottla backup create archive
        is "$(alone answers t --at $first)" "$one"
        is "$(alone dump t)" 'a=new b=new c=new'
        ottla state revert t --at $first --yes --archive archive
        is "$(dump t)" 'a=2 b=1'"#;
    run(false, script);
}

#[test]
fn brokers_prune_their_archive() {
    require!(JQ);
    let script = r#"ottla topic create t -p 1; put t a=1; await 'ls archive/topics/*/0/*.records'
        first=$(ls archive/topics/*/0/*.records); put t a=2; ottla topic trim t --before 1 --yes
        await "! ls $first"; ottla backup verify archive; is "$(alone dump t)" a=2"#;
    run_with(&["ottla.archive.keep.ms=1000"], true, script);
}

#[test]
fn a_deleted_key_leaves_the_archive_with_a_base_and_the_records_of_a_window_stay() {
    require!(JQ);
    let script = r#"ottla topic create t -p 1 $COMPACT -c delete.retention.ms=100
        ottla topic create w -p 1 $COMPACT -c ottla.state.window.ms=1h
        put w a=old; put w a=new; put t person=secret b=1
        await 'grep -rqa secret archive/topics'
        put t person=
        await 'put t b=2; put w c=1; ! grep -rqaE "person|secret" archive/topics'
        is "$(jq .format archive/ottla-archive.json)" 2
        await '[ "$(alone dump t)" = b=2 ]'
        grep -rqa old archive/topics"#;
    run_with(&["ottla.archive.keep.ms=1000"], true, script);
}

#[test]
fn many_backups_by_command_make_a_base_and_all_times_stay_until_a_prune() {
    require!(JQ);
    let script = r#"ottla topic create t -p 1 -c cleanup.policy=compact
        objects() { ls archive/topics/*/0/*.records | wc -l; }
        for i in $(seq 17); do put t a=$i; ottla backup create archive --topics t; done
        is "$(objects) $(jq .format archive/ottla-archive.json)" '17 1'
        put t a=18; between=$(now); put t a=19; ottla backup create archive --topics t
        is "$(objects) $(jq .format archive/ottla-archive.json)" '18 2'
        is "$(alone dump t --at $between)" a=18
        ottla backup verify archive
        await 'ottla backup prune archive --keep 1s; [ $(objects) = 1 ]'
        ottla backup verify archive
        is "$(alone dump t)" a=19"#;
    run(false, script);
}

#[test]
fn what_the_archive_lacks_is_refused_with_cuts_that_it_has() {
    require!(CURL, JQ, KCAT);
    let script = r#"ottla topic create c -p 1 $COMPACT; ottla topic create t -p 1
        put c a=1 b=1; put t a=1; early=$(now)
        compacted c 0:0; ottla topic config c --set cleanup.policy=delete
        ottla topic trim t --before end --yes; put t b=2
        await 'ottla backup create archive; alone dump c'
        says 3 'compacted before they were archived' alone ottla state dump c --at $early
        says 3 'offsets 0 to 0 were removed' alone ottla state dump t --at $early
        is "$(alone dump c)" a=late
        oldest() { ottla state window t -o ndjson "$@" | jq -r .from_time,.from; }
        is "$(alone oldest)" "$(oldest)"
        truncate -s -1 archive/topics/*/0/*.records
        says 8 'E2046.*records' alone ottla state dump t
        rm archive/topics/*/0/*.records
        says 3 'offsets 1 to 1 are missing' alone ottla state dump t"#;
    run(false, script);
}

#[test]
fn a_broker_reads_a_cut_before_its_window_from_its_archive_for_every_door() {
    require!(CURL, JQ, KCAT);
    let script = r#"ottla topic create t -p 2 $COMPACT -c ottla.state.window.ms=1h
        put t a=1 b=1 c=1 d=1; put t a=2 c= --transactional-id x; good=$(now)
        then=$(answers t --at $good) view=$(ottla state view t --at $good)
        viewed() { kcat -b $OTTLA_BOOTSTRAP -Cet $view -f '%k=%s\n' | sort | paste -sd' '; }
        is "$(viewed)" 'a=2 b=1 d=1'
        put t a=3 b= e=3; ottla topic config t --set ottla.state.window.ms=0
        await "put t a=3; ottla state dump t --at $good 2>&1 | grep 'read from the archive'"
        is "$(answers t --at $good)" "$then"
        is "$(curl -sfD head "$HTTP/state/t?at=$good" | pairs)" 'a=2 b=1 d=1'
        grep -q '^ottla-source: archive' head
        says 0 '410 Gone.*E2090.*oldest' curl -si "$HTTP/state/t?at=2020-01-01"
        is "$(viewed)" 'a=2 b=1 d=1'
        says 0 '1 added, 1 changed, 1 removed' ottla state diff t --from $good
        says 3 E2092 ottla state verify t --at $good
        says 3 E2092 ottla state copy t --at $good --into u --follow
        ottla state copy t --at $good --into u; is "$(dump u)" 'a=2 b=1 d=1'
        ottla topic config t --set ottla.state.window.ms=1h
        await "ottla state revert t --at $good --yes"
        is "$(dump t)" 'a=2 b=1 d=1'"#;
    run(true, script);
}
