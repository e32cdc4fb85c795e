//! Tests `ottla backup create`, `list` and `verify` on a directory, with shell scripts and real
//! brokers.

use ottla_testkit::require;
use std::path::Path;
use std::process::Command;

use tempfile::{TempDir, tempdir};

use ottla_testkit::dev::Broker;

use crate::OTTLA;

/// Shell helpers. `says CODE TEXT COMMAND...` checks a command's exit code and output, `is TEXT`
/// checks the output of a pipe, and `back` restores `t` and compares the states. `verify` runs with
/// a bootstrap address that is not a Kafka listener. `create_with HOOK` runs the function `HOOK`
/// before each fetch of a backup, as `cli/tests/before_fetch.py` describes.
const VERBS: &str = r#"set -exo pipefail
trap 'kill $(jobs -p) 2>/dev/null || :' EXIT
unset "${!AWS_@}" OTTLA_BACKUP
says() { c=0; "${@:3}" >said 2>&1 || c=$?; cat said >&2; [ $c = $1 ] && grep -q -- "$2" said; }
is() { [ "$(paste -sd' ')" = "$1" ]; }
await() { for _ in {1..2400}; do eval "$1" >/dev/null 2>&1 && return; sleep 0.05; done; false; }
put() { ottla produce t -K = -Z "$@"; }
create() { ottla backup create a "$@"; }
create_with() {
    python3 "$TESTS/before_fetch.py" "$(declare -f); $1" ottla backup create --timeout 2m "${@:2}"
}
verify() { OTTLA_BOOTSTRAP=$HTTP ottla backup verify a "$@"; }
found() { (verify -o ndjson || :) | jq -r '"\(.topic):\(.first)-\(.last):\(.problem)"'; }
state() { ottla state digest -o ndjson "$@" | jq -r .digest; }
back() { ottla backup restore a --topics t --rename t=$1 && state $1 | is "$(state t)"; }
"#;

/// Starts a broker on the `data` subdirectory, runs the script, and kills the broker.
#[track_caller]
fn run(folder: &TempDir, script: &str) {
    let broker = Broker::start_set(&folder.path().join("data"), &["log.cleaner.backoff.ms=50"]);
    let programs = Path::new(OTTLA).with_file_name("");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let output = Command::new("timeout")
        .args(["120", "bash", "-c", &[VERBS, script].concat()])
        .envs([
            ("PATH", &path),
            ("OTTLA_BOOTSTRAP", &broker.address),
            ("HTTP", &broker.http),
        ])
        .env("TESTS", concat!(env!("CARGO_MANIFEST_DIR"), "/tests"))
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn a_backup_that_was_killed_is_none_and_the_next_ones_copy_only_the_rest() {
    require!(JQ, PYTHON3);
    // The first fetch from offset 2400 on comes after the first object and before the second.
    let script = r#"ottla topic create t -p 1
        ottla bench produce t --size 10KiB --records 3600
        crash() { if ((OFFSET >= 2400)); then await 'ls a/topics/*/0/*.records'; kill -9 $PID; fi; }
        code=0; create_with crash a || code=$?; [ $code = 137 ]
        says 3 'no finished backup' verify
        create -o ndjson | jq -e '.new_bytes > 0 and .new_bytes < 21e6'
        says 0 '0 new objects' create
        put k=v; create -o ndjson | jq -e '.new_objects == 1 and .new_bytes < 300'
        says 0 'sound: 3 backups' verify
        OTTLA_BACKUP=a says 0 'older backups go back' ottla backup list --last 2
        find a -perm /077 | is ''
        back r; cmp <(ottla consume t -e) <(ottla consume r -e)"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn damage_is_named_and_repaired_as_far_as_the_cluster_has_the_records() {
    require!(JQ);
    let script = r#"ottla topic create t -p 1
        for n in {0..5}; do put k$n=v; create; done
        o=(a/topics/*/0/*)
        sed -i s/k0/kX/ ${o[0]}; rm ${o[1]} ${o[5]}; cp ${o[2]} ${o[3]}; truncate -s -1 ${o[4]}
        says 8 "${o[3]#a/} is swapped" verify
        found | is 't:0-0:damaged t:1-1:missing t:3-3:damaged t:4-4:damaged t:5-5:missing'
        create; back repaired; verify

        rm ${o[1]}; put a=6; put b=7; put c=8; ottla topic trim t --before 8 --yes
        says 0 't-0: offsets 6 to 7 were removed before' create
        found | is 't:1-1:missing t:6-7:removed'
        back trimmed

        last=$(ls a/manifests/*/* | tail -1); sed -i 's/"end":9/"end":8/' $last
        says 8 "${last#a/} has a wrong checksum" verify
        says 7 'remove that file' ottla backup list a
        create; ottla backup list a --topics t -o ndjson | jq -r '.holes[]' | is '0:1-1 0:6-7'"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn an_archive_that_has_missed_records_is_not_sound_until_their_times_are_pruned() {
    require!(JQ);
    let script = r#"ottla topic create t gone -p 1; put a=0 b=1; ottla topic trim t --before 1 --yes
        create; says 0 'is sound' verify; found | is 't:0-0:removed'
        ottla topic delete gone --yes
        create; says 0 'not compared: .* 1 topic.*: gone' verify
        ottla topic create gone -p 1
        create; says 0 'not compared: .* 1 topic.*: an earlier topic named gone' verify
        keep=$(date +%s%3N)
        put c=2 d=3 e=4; ottla topic trim t --before 4 --yes
        says 0 't-0: offsets 2 to 3 were removed before' create
        missed() { says 8 'E2064.*missed records in 1 place' verify; sed -n /sound/p said | is ''; }
        missed; says 8 'a prune of those times ends this' verify; create
        says 0 'removed 2 backups' ottla backup prune a --keep $keep
        missed; found | is 't:2-3:removed'
        ottla backup prune a --keep 0s; says 0 'is sound' verify"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn objects_of_two_writers_overlap_and_a_topic_made_anew_is_another() {
    require!(JQ);
    let script = r#"ottla topic create t -p 1; put a=1; create; put b=2; ottla backup create b
        cp -r b/topics a; put c=3; create; verify
        back r; ottla consume r -e | is '1 2 3'
        ottla topic delete t --yes; ottla topic create t -p 1; put d=4; create --topics t
        ottla backup list a --topics t -o json | jq length | is 2
        back s"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_key_whose_tombstone_came_and_went_between_two_backups_stays_deleted() {
    require!(JQ);
    let script = r#"ottla topic create t -p 1 -c cleanup.policy=compact \
            -c segment.ms=1 -c min.cleanable.dirty.ratio=0
        put gone=1 kept=1; first=$(create -o ndjson | jq -r .time); put gone=
        ottla topic config t --set delete.retention.ms=0
        await 'put more=1; ottla consume t -e -f "%k\n" >keys && ! grep gone keys'
        ottla topic config t --reset delete.retention.ms
        create; verify; found | is ''; back r
        ottla backup restore a --topics t --rename t=old --at $first
        ottla consume old -e -f '%k\n' | is 'gone kept'"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_log_that_was_cut_under_the_archive_goes_on_in_a_new_generation() {
    require!(JQ);
    let folder = tempdir().unwrap();
    run(
        &folder,
        "ottla topic create t -p 1; ottla topic create u; put a=0",
    );
    let mut copy = Command::new("cp");
    assert!(
        copy.args(["-a", "data", "old"])
            .current_dir(&folder)
            .status()
            .unwrap()
            .success()
    );
    run(&folder, "put a=1; put a=2; create");
    for (from, to) in [("data", "lost"), ("old", "data")] {
        std::fs::rename(folder.path().join(from), folder.path().join(to)).unwrap();
    }
    let script = r#"before=$(ottla backup list a -o ndjson | jq -r .time | sort | tail -1)
        put b=1; between=$(date -u +%FT%T.%3NZ); put b=2; create; put b=3; create; verify
        ottla backup restore a --topics t --rename t=r; ottla consume r -e -f %k%v | is a0b1b2b3
        ottla backup restore a --topics t --rename t=old --at $before
        ottla consume old -e -f %k%v | is a0a1a2
        says 8 'may have been truncated' ottla backup restore a --rename t=x --at $between"#;
    run(&folder, script);
}

#[test]
fn a_wrong_place_is_refused_with_its_cause_and_left_as_it_is() {
    let script = r#"says 3 'no archive is at a' verify
        says 3 'no topic matches "odrers"' create --topics odrers
        says 2 'no ottla.archive.url' ottla backup create
        mkdir a; touch a/photo.jpg; says 4 'contains "photo.jpg"' create
        ls -A a | is photo.jpg
        echo '{"format": 1, "cluster_id": "other"}' >a/ottla-archive.json
        says 4 'another cluster' create
        echo '{"format": 3}' >a/ottla-archive.json; says 1 'has format 3' verify
        says 2 'neither a directory' ottla backup create ftp://bucket
        export AWS_ENDPOINT_URL=http://$HTTP
        for url in s3://key:hush@bucket 's3://bucket?secret_access_key=hush'; do
            says 2 E2040 ottla backup list "$url"; sed -n /hush/p said | is ''
        done
        says 2 '"regoin" is not one of' ottla backup list s3://bucket --archive-option regoin=x"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_store_whose_certificate_is_not_trusted_is_refused_with_the_way_to_trust_it() {
    require!(OPENSSL);
    let script = r#"for name in store other; do
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \
                -addext basicConstraints=CA:FALSE -keyout $name.key -out $name.pem
        done
        openssl s_server -www -accept 127.0.0.1:0 -cert store.pem -key store.key >server 2>&1 &
        await 'grep ACCEPT server'
        export AWS_ENDPOINT_URL=https://$(sed -n 's/^ACCEPT //p' server) NO_PROXY=127.0.0.1
        export AWS_ACCESS_KEY_ID=k AWS_SECRET_ACCESS_KEY=hush SSL_CERT_DIR=none
        SSL_CERT_FILE=other.pem says 6 'hint.*SSL_CERT_FILE' ottla backup list 's3://b?retries=0'
        SSL_CERT_FILE=none says 2 'hint.*SSL_CERT_FILE' ottla backup list s3://b"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_copy_that_retention_or_compaction_overtakes_ends_with_a_later_moment() {
    require!(JQ, PYTHON3);
    // The rate limits a fetch to fewer bytes than the first record has, so another fetch follows.
    let script = r#"ottla topic create t -p 1 -c cleanup.policy=compact,delete -c segment.ms=1 \
            -c min.cleanable.dirty.ratio=0
        put a=$(printf %08000d 0); put b=old; put c=1
        once() { if [ $OFFSET = 1 ] && [ ! -e overtaken ]; then overtake; touch overtaken; fi; }
        create_with once a --rate 30KiB; ls overtaken
        ottla backup restore a --rename t=r; state r | is "$(state t)""#;
    for overtake in [
        "ottla topic trim t --before 2 --yes",
        "await 'put b=new; ottla consume t -e >values && ! grep old values'",
    ] {
        let script = format!("overtake() {{ {overtake}; }}\n{script}");
        run(&tempdir().unwrap(), &script);
    }
}

#[test]
fn a_backup_that_cannot_be_restored_does_not_succeed() {
    require!(PYTHON3);
    // Each attempt needs the only record of the log, and a new one replaces it before each fetch.
    let script = r#"says 3 'no topic to back up' create
        ottla topic create t -p 1; put k=v
        replace() { ottla topic trim t --before end --yes; put k=v; }
        says 1 'deleted before they were copied' create_with replace a
        says 3 'no finished backup' verify"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_prune_removes_what_no_kept_backup_needs_and_can_be_killed_anywhere() {
    require!(JQ, STRACE);
    let script = r#"objects() { find $1 -name '*.records' | wc -l; }
        ottla topic create t gone rare -p 1; ottla produce gone x; ottla produce rare x
        put k=0; create; ottla topic delete gone --purge --yes; put k=1; create
        for n in 2 3 4 5; do
            put k=$n; ottla topic trim t --before $n --yes
            times[n]=$(create --topics t -o ndjson | jq -r .time)
        done
        keep=$(( $(date -d ${times[4]} +%s%3N) + 1 ))
        says 0 'would remove 3 backups and 3 objects' ottla backup prune a --keep $keep --dry-run
        says 2 'a number alone' ottla backup prune a --keep 30
        says 0 'may include old records' ottla state dump t --archive a --at $keep
        objects a | is 8
        kept() {
            ottla backup verify $1
            for n in 4 5; do ottla state get t k --raw --archive $1 --at ${times[n]} | is $n; done
            ottla state dump rare --archive $1 2>&1 | grep 'left out: 1 record'
        }
        for call in rename,renameat,renameat2 unlink,unlinkat; do for nth in 1 2 3; do
            rm -rf k; cp -a a k
            strace -f -o /dev/null -e inject=$call:signal=KILL:when=$nth \
                ottla backup prune k --keep $keep || touch killed
            kept k; ottla backup prune k --keep $keep; objects k | is 5
        done; done; ls killed
        ottla backup prune a --keep $keep; kept a; objects a | is 5
        says 3 'has not been pruned' ottla state dump t --archive a --at ${times[3]}
        says 3 'no topic' ottla state dump gone --archive a
        ottla backup prune a --keep 0s; put k=6; create; back r; verify; found | is ''"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_backup_of_the_whole_cluster_names_the_topics_that_can_be_undeleted() {
    require!(JQ);
    let script = r#"count() { jq '.manifest.existing | length' $(ls a/manifests/*/* | tail -1); }
        ottla cluster config --set ottla.deleted.topics.retention.ms=3600000
        ottla topic create t kept gone -p 1; put k=0; create; create; all=$(count)
        ottla topic delete kept --yes; ottla topic delete gone --purge --yes
        create; count | is $(( all - 1 ))"#;
    run(&tempdir().unwrap(), script);
}

#[test]
fn a_bucket_with_locks_encryption_and_rotating_credentials_takes_backups() {
    require!(JQ, OPENSSL, PYTHON3);
    // The keys expire while the backup waits for a fetch, so no request to the bucket is under way.
    let script = r#"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=sts \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 \
            -keyout sts.key -out sts.pem
        printf secret >token; python3 "$TESTS/strict_bucket.py" 2>/dev/null &
        await 'grep . ports'; read plain secure <ports
        export AWS_ENDPOINT_URL=http://127.0.0.1:$plain NO_PROXY=127.0.0.1 SSL_CERT_FILE=sts.pem
        export AWS_CONTAINER_CREDENTIALS_FULL_URI=$AWS_ENDPOINT_URL/container
        bucket='s3://b/a?server_side_encryption=aws:kms&retries=0'
        ottla topic create t -p 1; for n in {1..6}; do put k=$(printf %02000d $n); done
        says 5 'no credentials' ottla backup create $bucket
        export AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token
        says 5 'demands encryption' ottla backup create 's3://b/a?retries=0'
        expire() { if [ ! -e expired ]; then sleep 1.1; cp keys expired; : >keys; fi; }
        : >keys; create_with expire $bucket; [ -s expired ]; [ -s keys ]

        unset "${!AWS_CONTAINER_@}"
        export AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=archiver
        export AWS_ENDPOINT_URL_STS=https://127.0.0.1:$secure
        touch damage no-delete; says 8 damaged ottla backup verify $bucket
        ottla backup create $bucket; ottla backup verify $bucket
        ottla backup restore $bucket --rename t=r; state r | is "$(state t)"
        rm no-delete; says 0 'removed 1 backup' ottla backup prune $bucket --keep 0s"#;
    run(&tempdir().unwrap(), script);
}

/// The sample archive is never regenerated. The expected digests and records come from the cluster
/// that wrote it.
#[test]
fn an_archive_of_format_1_is_verified_and_restored() {
    require!(JQ);
    let script = r#"cp -r "$TESTS/archives/format-1" a; says 0 'sound: 2 backups, 7 objects' verify
        ottla backup restore a
        state orders | is 32d2e2889c6897e34697b75f9d3261d54119ba0c9df97adf9d022963ccea1eb5
        ottla consume orders -p 0 -e --read-committed -f '%o:%k\n' | is '1:a 2:b 3:c 7:b 9:c'
        ottla consume prices -e -f '%o:%k=%v\n' | grep -v rice | is '2:tea=2 4:salt=1'
        says 0 'cleanup.policy *compact' ottla topic config prices
        ottla group lag billing -o ndjson | jq .committed | is 3
        await 'ottla schema get notes-value --registry http://$HTTP/schema-registry | grep string'
        says 0 billing ottla user list; says 0 producer_byte_rate ottla quota list
        ottla backup restore a --rename orders=then --at 2026-12-25T07:05:14.114Z
        state then | is 6d02cab4378f1662b32270ff6ab25cfe0f2aba69fe2516648ab39bc15eb16000"#;
    run(&tempdir().unwrap(), script);
}
