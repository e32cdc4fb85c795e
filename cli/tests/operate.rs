//! Tests the edge cases of topics files, `doctor`, copies, bundles, profiles and script links.
//! `docs/use/command-line.md` covers their main paths.

use std::process::{Command, Stdio};

use tempfile::TempDir;

use ottla_testkit::dev::Broker;
use ottla_testkit::wait::until_some;

use crate::{OTTLA, free_port};

/// A broker, and the working directory for commands.
struct Desk {
    broker: Broker,
    folder: TempDir,
}

impl Desk {
    fn new(settings: &[&str]) -> Desk {
        let folder = tempfile::tempdir().unwrap();
        Desk {
            broker: Broker::start_set(&folder.path().join("data"), settings),
            folder,
        }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(name), content).unwrap();
    }

    /// Runs a shell line that must exit with `code` and print `words`. Returns its standard output.
    #[track_caller]
    fn ends(&self, code: i32, line: &str, words: &str) -> String {
        let output = Command::new("bash")
            .args(["-c", &format!("ottla() {{ '{OTTLA}' \"$@\"; }}; {line}")])
            .env("OTTLA_BOOTSTRAP", &self.broker.address)
            .envs([ottla_testkit::dev::IGNORE_LOW_DISK])
            .env("XDG_CONFIG_HOME", self.folder.path())
            .current_dir(self.folder.path())
            .output()
            .unwrap();
        let says = String::from_utf8_lossy(&output.stderr).contains(words);
        assert!(
            output.status.code() == Some(code) && says,
            "{line}: {output:#?}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.ends(0, line, "")
    }
}

#[test]
fn a_file_changes_what_it_names_and_nothing_when_a_part_is_refused() {
    let desk = Desk::new(&[]);
    desk.run("ottla topic create a -p 2 -c retention.ms=1h -c segment.ms=1h");
    for (topic, code, cause) in [
        ("{name: a, partitions: 1}", 4, "cannot be decreased"),
        ("{name: a, partition: 3}", 2, "unknown field `partition`"),
        ("{name: a, config: {retention: 1}}", 2, "INVALID_CONFIG"),
        (
            "{name: b, replication_factor: 2}",
            1,
            "lower replication_factor",
        ),
        ("{name: a/b}", 2, "INVALID_TOPIC"),
        ("{name: new}", 2, "twice"),
    ] {
        desk.write("t.yaml", format!("topics: [{{name: new}}, {topic}]"));
        desk.ends(code, "ottla apply t.yaml", cause);
    }
    assert!(!desk.run("ottla topic list").contains("new"));
    let text = "\u{feff}topics:\r\n- name: a\r\n  partitions: 3\r\n  config:\r\n    \
                retention.ms:\r\n    cleanup.policy: [compact, delete]\r\n    \
                min.cleanable.dirty.ratio: 1\r\n";
    desk.write(
        "t.yaml",
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
    );
    let planned = desk.run("ottla apply t.yaml --dry-run -o csv");
    assert!(planned.contains("a,partitions,2,3\n") && planned.contains("a,retention.ms,3600000,-"));
    assert_eq!(desk.run("ottla apply t.yaml -o csv"), planned);
    desk.ends(0, "ottla apply t.yaml", "nothing to change");
    assert!(
        desk.run("ottla topic config a -o csv")
            .contains("segment.ms,3600000")
    );
    let start = "ottla dev --memory --port 0 --http-port 0 --override ottla.topics.file=gone";
    desk.ends(3, start, "cannot read gone");
}

#[test]
fn topics_of_the_file_come_when_the_brokers_they_need_have_started() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("topics.yaml");
    std::fs::write(&file, "topics: [{name: wide, replicas: 2}, {name: narrow}]").unwrap();
    let controller = free_port();
    let start = |id: u8, roles: &str, more: &str| {
        let address = format!("127.0.0.1:{}", free_port());
        let keys = format!(
            "node.id={id} process.roles={roles} listeners=PLAINTEXT://{address}{more} \
             controller.listener.names=CONTROLLER ottla.topics.file=topics.yaml log.dirs={id} \
             controller.quorum.bootstrap.servers=127.0.0.1:{controller} ottla.http.listeners="
        );
        let mut server = Command::new(OTTLA);
        server
            .arg("server")
            .envs([ottla_testkit::dev::IGNORE_LOW_DISK])
            .args(keys.split(' ').flat_map(|key| ["--override", key]));
        let process = server
            .current_dir(folder.path())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Broker {
            process,
            address,
            http: String::new(),
        }
    };
    let first = start(
        1,
        "broker,controller",
        &format!(",CONTROLLER://127.0.0.1:{controller}"),
    );
    let listed_with = |wanted: &str| {
        until_some(|| {
            let listed = first.ottla(&["topic", "list", "-o", "csv"]).stdout;
            String::from_utf8(listed)
                .ok()
                .filter(|listed| listed.contains(wanted))
        })
    };
    assert!(!listed_with("narrow,1,1").contains("wide"));
    let _second = start(2, "broker", "");
    listed_with("wide,1,2");
}

#[test]
fn the_doctor_warns_of_a_listener_that_is_open_to_others() {
    // This is still a loopback address, but spelled so that it is taken for a host name.
    let desk = Desk::new(&["ottla.http.listeners=http://127.1:0"]);
    let said = desk.run("ottla doctor --read-only");
    assert!(
        said.contains("without authentication: http://127.1:0"),
        "{said}"
    );
}

#[test]
fn the_doctor_tells_wrong_addresses_apart() {
    let other = Desk::new(&[]);
    other.ends(
        1,
        &format!("ottla doctor {}", other.broker.http),
        "speaks HTTP",
    );
    other.write("t.yaml", "topics: [{name: own}]");
    let desk = Desk::new(&[
        &format!("advertised.listeners=PLAINTEXT://{}", other.broker.address),
        &format!("ottla.topics.file={}/t.yaml", other.folder.path().display()),
    ]);
    assert!(
        desk.run("ottla topic list").contains("own"),
        "whatever it advertises"
    );
    desk.ends(6, "ottla doctor", "leads to another cluster");
    let gone = other.broker.address.clone();
    drop(other);
    let advice = format!(
        "set advertised.listeners=PLAINTEXT://{}",
        desk.broker.address
    );
    assert!(
        desk.ends(6, "ottla doctor", &advice)
            .contains(&format!("advertises {gone}"))
    );
}

#[test]
fn a_copy_has_the_committed_records_between_two_times_as_they_were() {
    let desk = Desk::new(&["log.retention.ms=-1"]);
    desk.run("ottla topic create a -p 3 && ottla topic create small -c cleanup.policy=compact");
    desk.run("ottla produce a -p 2 -H why=late -Z -f '%d %k %v' '1000 k 1' '2000 k ' '3000 j 3'");
    desk.ends(
        1,
        "ottla produce a -p 2 -K : --transactional-id t k:aborted bad",
        "aborted",
    );
    desk.run("ottla produce a -p 0 keyless");
    desk.run("ottla topic copy a b --from @2 --to 1970-01-01T00:00:03");
    let read = |what: &str| desk.run(&format!("ottla consume {what} -e -f '%p %d %k %V %h\\n'"));
    assert_eq!(read("b"), read("a -p 2 --offset 1 -n 1"));
    assert!(read("b").starts_with("2 2000 k"));
    desk.ends(
        0,
        "ottla topic copy a none --to 99 --dry-run",
        "4 records would be",
    );
    desk.ends(3, "ottla topic describe none", "");
    desk.ends(7, "ottla topic copy a small", "3 records produced, 1 not");
    // A member commits the records that its filter skipped, but nothing after the last printed
    // record.
    desk.run("ottla produce c x a.b y a.b z");
    assert_eq!(desk.run("ottla consume c -g g --match . -n 1"), "a.b\n");
    assert_eq!(desk.run("ottla consume c -g g -n 1"), "y\n");
    assert_eq!(desk.run("ottla consume a -e --key j --match late"), "3\n");
}

#[test]
fn a_bundle_has_no_secrets_and_names_what_is_missing() {
    let desk = Desk::new(&["ssl.key.password=s3cret", "ottla.log.level=info"]);
    desk.run("ottla produce a s3cret && ottla cluster config --set a.plugin=s3cret");
    let all = desk.run(&format!(
        "tar xOf $(ottla debug bundle --http {})",
        desk.broker.http
    ));
    assert!(
        all.contains("ssl.key.password") && all.contains("commitlog_") && all.contains("voters")
    );
    assert!(!all.contains("s3cret"));
    // A port that the OS chose does not appear in the configuration.
    assert!(
        desk.run("tar xOf $(ottla debug bundle b.tgz)")
            .contains("broker-1/logs.txt is missing")
    );
    desk.ends(4, "ottla debug bundle b.tgz", "hint: move it away");
}

#[test]
fn flag_environment_project_and_user_choose_the_cluster_in_this_order() {
    let desk = Desk::new(&[]);
    let [users, projects] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    desk.run(&format!(
        "ottla profile create mine -b {users} && ottla profile use mine"
    ));
    desk.write(
        ".ottla.toml",
        format!("\u{feff}current = 'p'\r\nprofiles.p.bootstrap = '{projects}'"),
    );
    let below = "mkdir -p below; cd below; unset OTTLA_BOOTSTRAP; ottla topic list";
    desk.ends(6, below, &users);
    desk.ends(6, &format!("mkdir .git; {below}"), &projects);
    desk.run("OTTLA_PROFILE=mine ottla topic list");
    desk.ends(6, "ottla topic list --profile mine", &users);
    desk.ends(6, "ottla --profile mine topic list", &users);
    desk.run("ottla -b $OTTLA_BOOTSTRAP topic list --profile mine");
    desk.ends(
        3,
        "ottla topic list --profile nobody",
        "profile list` shows",
    );
}

#[test]
fn stand_ins_refuse_by_name_and_replace_nothing() {
    let desk = Desk::new(&[]);
    desk.run(
        "ottla install-scripts bin && ottla links bin && mkdir real && touch real/kafka-storage.sh",
    );
    desk.ends(4, "ottla install-scripts real", "kafka-storage.sh");
    assert_eq!(desk.run("ls real"), "kafka-storage.sh\n");
    for (call, cause) in [
        ("topics --list --topic-id x", "--topic-id is not supported"),
        (
            "configs --describe --entity-type client-metrics",
            "client-metrics is not supported",
        ),
        (
            "console-consumer --topic a --property print.epoch=true",
            "print.epoch is not supported",
        ),
        (
            "consumer-groups --delete --all-groups --dry-run",
            "--dry-run",
        ),
    ] {
        desk.ends(
            1,
            &format!("bin/kafka-{call} --bootstrap-server $OTTLA_BOOTSTRAP"),
            cause,
        );
    }
    desk.ends(
        1,
        "bin/kafka-server-start -daemon gone",
        "-daemon is not supported",
    );
    desk.write("p", "node.id=1\nlog.dirs=new\n");
    let format = "ottla kafka-storage format -c p -t MkU3OEVBNTcwNTJENDM2Qk";
    desk.ends(
        1,
        &format!("{format} && {format} -g && {format}"),
        "already formatted",
    );
    let started = Broker::start(&desk.folder.path().join("new"));
    let described = started.ottla(&["cluster", "describe"]).stdout;
    assert!(described.starts_with(b"CLUSTER MkU3OEVBNTcwNTJENDM2Qk "));
}
