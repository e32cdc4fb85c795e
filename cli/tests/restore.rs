//! `ottla backup restore` between real brokers.

use ottla_testkit::wait::until;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use ottla_archive::as_of::Archived;
use ottla_archive::backup::Goal;
use ottla_archive::catalog::{Catalog, Part};
use ottla_archive::format::{Draft, Piece};
use ottla_archive::restore::RestoreRequest;
use ottla_archive::restore::plan::Plan;
use ottla_archive::restore::source::{Source, SourceTopic};
use ottla_archive::restore::target::Target;
use ottla_archive::settings::Configs;
use ottla_client::cluster::committed::NON_MEMBER;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cluster::{Access, ClientOptions, Cluster, topic_name};
use ottla_client::mirror::Limits;
use ottla_client::producer::Producer;
use ottla_client::record::Record;
use ottla_client::users;
use ottla_client::values::key_value;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use ottla_protocol::messages::{ProduceRequest, WriteTxnMarkersRequest};
use ottla_protocol::private_tags::STAMP_TAG;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_security::sasl::{Login, Mechanism};
use ottla_security::{Identity, Principal, Secret};
use ottla_storage::log::WindowBound;
use ottla_store::Store;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use ottla_testkit::dev::Broker;

use crate::write_gate::WriteGate;
use crate::{OTTLA, free_port};

const PARTITIONS: [(&str, i32); 4] = [("a", 0), ("a", 1), ("b", 0), ("b", 1)];
const AUTHORIZER: &str = "super.users=User:ANONYMOUS
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const TIMEOUT: Duration = Duration::from_secs(120);

/// A broker, and the working directory for commands. The archive is in its `archive` subdirectory.
pub(crate) struct Site {
    broker: Broker,
    folder: PathBuf,
}

impl Site {
    pub(crate) fn start(folder: &tempfile::TempDir, name: &str, more: &[&str]) -> Site {
        let few = [
            "offsets.topic.num.partitions=2",
            "transaction.state.log.num.partitions=1",
        ];
        let broker = Broker::start_set(&folder.path().join(name), &[&few, more].concat());
        Site {
            broker,
            folder: folder.path().to_owned(),
        }
    }

    fn spawn(&self, line: &str) -> Child {
        Command::new(OTTLA)
            .args(line.split_whitespace())
            .env("OTTLA_BOOTSTRAP", &self.broker.address)
            .env("OTTLA_BACKUP", "archive")
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Runs a command, checks its exit code and standard error, and returns its standard output.
    #[track_caller]
    pub(crate) fn says(&self, line: &str, code: i32, wanted: &[&str]) -> String {
        let output = self.spawn(line).wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}\n{said}");
        assert!(
            wanted.iter().all(|text| said.contains(text)),
            "{line}\n{said}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.says(line, 0, &[])
    }

    #[track_caller]
    fn digest(&self, of: &str) -> Value {
        let told = self.run(&format!("state digest {of} -o json"));
        serde_json::from_str::<Value>(&told).unwrap()[0]["digest"].take()
    }

    /// Committed records as `offset=value`.
    fn read(&self, what: &str) -> Vec<String> {
        let text = self.run(&format!(
            "consume {what} -e --isolation read_committed -f %o=%v\\n"
        ));
        text.lines().map(str::to_owned).collect()
    }

    pub(crate) fn address(&self) -> &str {
        &self.broker.address
    }

    pub(crate) fn cluster(&self) -> Cluster {
        connect(&self.broker.address, Access::default())
    }

    pub(crate) fn catalog(&self) -> Catalog {
        self.try_catalog().unwrap()
    }

    pub(crate) fn try_catalog(&self) -> Option<Catalog> {
        let store = Store::open(self.folder.join("archive").to_str().unwrap(), &[]);
        Catalog::open(store.ok()?).ok()
    }

    /// Returns the archive file that contains `offset` of partition 0.
    fn object(&self, topic: &str, offset: i64) -> PathBuf {
        let topics = self.catalog().newest().unwrap().topics;
        let parts = self
            .catalog()
            .parts(topics.iter().find(|one| one.name == topic).unwrap(), 0);
        match parts
            .unwrap()
            .iter()
            .find(|part| part.offsets().contains(&offset))
        {
            Some(Part::Object(object)) => self.folder.join("archive").join(object.path()),
            other => panic!("{other:?}"),
        }
    }

    /// Changes the only piece of the last object of partition 0, and seals the object again.
    fn rewrite_last_object(&self, topic: &str, change: impl FnOnce(&mut Piece)) {
        let catalog = self.catalog();
        let topics = catalog.newest().unwrap().topics;
        let topic = topics.iter().find(|one| one.name == topic).unwrap();
        let Some(Part::Object(object)) = catalog.parts(topic, 0).unwrap().pop() else {
            panic!("the partition does not end with an object");
        };
        let mut pieces = catalog.read(&object).unwrap();
        assert_eq!(pieces.len(), 1);
        change(&mut pieces[0]);
        let mut draft = Draft::default();
        draft.push(&pieces[0]);
        let (name, chunks) = draft.seal((topic.id, 0), 0).unwrap();
        let path = self.folder.join("archive").join(object.path());
        std::fs::remove_file(&path).unwrap();
        std::fs::write(path.with_file_name(name.to_string()), chunks.concat()).unwrap();
    }
}

fn connect(address: &str, access: Access) -> Cluster {
    let (bootstrap, client_id) = (vec![address.to_owned()], "test".to_owned());
    Cluster::connect(ClientOptions {
        bootstrap,
        client_id,
        timeout: TIMEOUT,
        access,
        log_notice: |_| {},
    })
    .unwrap()
}

fn damage(object: &Path) {
    let mut bytes = std::fs::read(object).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(object, bytes).unwrap();
}

pub(crate) fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

struct Writer(Cluster, Transactions);

impl Writer {
    fn new(site: &Site, id: &str) -> Writer {
        let mut cluster = site.cluster();
        let transactions = Transactions::start(&mut cluster, id, 600_000).unwrap();
        Writer(cluster, transactions)
    }

    /// Produces one record with `text` as both key and value.
    fn put(&mut self, topic: &str, partition: i32, sequence: i32, text: &str) {
        let Writer(cluster, own) = self;
        own.add(cluster, &(topic.to_owned(), partition)).unwrap();
        let mut batch = BatchBuilder::new()
            .producer(own.producer_id, own.epoch, sequence)
            .transactional(true);
        batch.append(now_ms(), Some(text.as_bytes()), Some(text.as_bytes()), &[]);
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.build().unwrap().freeze()));
        let data = TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(60_000)
            .with_transactional_id(Some(own.wire_id()))
            .with_topic_data(vec![data]);
        let told = cluster.on_broker(1, 9, |_| request).unwrap();
        assert_eq!(told.responses[0].partition_responses[0].error_code, 0);
    }

    fn end(&mut self, commit: bool) {
        self.1.end(&mut self.0, commit).unwrap();
    }
}

/// Runs transactions in a loop. Transaction n writes to all partitions of `a` and `b`, and commits
/// offset n + 1 for its group.
fn load(site: &Site, id: &str, stop: &AtomicBool) {
    let (mut writer, began) = (Writer::new(site, id), Instant::now());
    for n in (0..).take_while(|_| !stop.load(Ordering::Relaxed) && began.elapsed() < TIMEOUT) {
        for (topic, partition) in PARTITIONS {
            writer.put(topic, partition, n, &format!("{id}:{n}"));
        }
        let next = [(("a".to_owned(), 0), (i64::from(n) + 1, String::new()))].into();
        writer.1.commit_offsets(&mut writer.0, id, &next).unwrap();
        writer.end(n % 5 != 4);
    }
}

/// Writes the commit markers as a slow coordinator would. Returns a time at which `a` had its
/// marker and `b` did not. `between` runs after each of the two topics.
fn commit_slowly(site: &Site, between: impl Fn()) -> i64 {
    let mut writer = Writer::new(site, "z");
    for (topic, partition) in PARTITIONS {
        writer.put(topic, partition, 0, "z");
    }
    let mut marker = WritableTxnMarker::default()
        .with_producer_id(writer.1.producer_id.0.into())
        .with_producer_epoch(writer.1.epoch)
        .with_transaction_result(true);
    let stamp = now_ms().to_be_bytes().to_vec().into();
    marker.unknown_tagged_fields.insert(STAMP_TAG, stamp);
    ["a", "b"].map(|topic| {
        let to = WritableTxnMarkerTopic::default()
            .with_name(topic_name(topic))
            .with_partition_indexes(vec![0, 1]);
        let markers = vec![marker.clone().with_topics(vec![to])];
        writer
            .0
            .any(|_| WriteTxnMarkersRequest::default().with_markers(markers))
            .unwrap();
        let time_ms = now_ms();
        until(|| now_ms() > time_ms);
        between();
        time_ms
    })[0]
}

#[test]
fn a_late_marker_brings_back_its_transaction_and_not_the_records_before_it() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(&folder, "source", &[]);
    site.run("topic create a b -p 2");
    let time_ms = commit_slowly(&site, || drop(site.run("produce b -p 0 -k later plain")));
    site.run("backup create");
    site.run(&format!("backup restore --at {time_ms} --rename b=then"));
    let restored = site.read("then -p 0");
    assert!(
        matches!(&restored[..], [only] if only.ends_with("=z")),
        "{restored:?}"
    );
    assert_eq!(
        site.digest("then"),
        site.digest(&format!("b --at {time_ms}"))
    );
}

/// Takes two backups under load. Returns times to restore: random ones, one in the middle of a
/// commit, and the last one.
fn times_under_load(source: &Site) -> BTreeSet<i64> {
    let (stop, first_ms) = (&AtomicBool::new(false), now_ms());
    let torn_ms = std::thread::scope(|scope| {
        for id in ["x", "y"] {
            scope.spawn(move || load(source, id, stop));
        }
        until(|| source.read("a").len() > 40);
        source.run("backup create");
        let torn_ms = commit_slowly(source, || ());
        source.run("backup create");
        stop.store(true, Ordering::Relaxed);
        torn_ms
    });
    let archived = Archived::open(source.catalog()).unwrap();
    let topic = archived.topic_at("b", torn_ms).unwrap();
    let cut = archived.cut(topic.id, torn_ms).unwrap();
    assert!(cut.bases[0].plain_end.is_some(), "no marker is late");
    let mut chance = StdRng::seed_from_u64(7);
    let random = (0..3).map(|_| chance.random_range(first_ms..topic.until_ms));
    random.chain([torn_ms, topic.until_ms]).collect()
}

#[test]
fn any_time_of_a_backup_under_load_has_whole_transactions_and_the_state_of_the_source() {
    let folder = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| Site::start(&folder, name, &[]));
    source.run("topic create a b -p 2");
    let times = times_under_load(&source);
    for at in &times {
        target.run(&format!(
            "backup restore --at {at} --suffix -{at} --group-suffix -{at}"
        ));
        let values = |(topic, partition)| {
            let records = target.read(&format!("{topic}-{at} -p {partition}"));
            BTreeSet::from_iter(
                records
                    .iter()
                    .map(|one| one.split_once('=').unwrap().1.to_owned()),
            )
        };
        let all = PARTITIONS.map(values);
        assert!(all.iter().all(|one| *one == all[0]), "{all:?}");
        for topic in ["a", "b"] {
            assert_eq!(
                target.digest(&format!("{topic}-{at}")),
                source.digest(&format!("{topic} --at {at}"))
            );
        }
        for id in ["x", "y"] {
            let own = all[0]
                .iter()
                .filter_map(|one| one.strip_prefix(id)?[1..].parse().ok());
            let position = target.cluster().committed(&format!("{id}-{at}")).unwrap();
            assert_eq!(
                position.into_values().next(),
                own.max().map(|last: i64| last + 1)
            );
        }
    }
    // Append times are restored too, so the copy has the same earlier states as its source.
    let (last, earlier) = (times.last().unwrap(), times.iter().nth(1).unwrap());
    let copy = format!("a-{last}");
    let cut = |site: &Site, topic: &str| {
        let told = site.run(&format!("state digest {topic} --at {earlier} -o json"));
        serde_json::from_str::<Value>(&told).unwrap()[0]["cut"].take()
    };
    assert_eq!(cut(&target, &copy), cut(&source, "a"));
    // These producers have the same transactional ids as those of the restored batches.
    let before = target.read(&copy).len();
    for id in ["x", "y"] {
        let mut writer = Writer::new(&target, id);
        writer.put(&copy, 0, 0, "new");
        writer.end(true);
    }
    until(|| target.read(&copy).len() == before + 2);
}

/// Starts a broker on which anonymous clients are super users. Also returns the address for
/// authenticated users.
fn secured(folder: &tempfile::TempDir, name: &str) -> (Site, String) {
    with_logins(folder, name, AUTHORIZER)
}

fn with_logins(folder: &tempfile::TempDir, name: &str, rights: &str) -> (Site, String) {
    let [open, users, http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let config = format!(
        "listeners=PLAINTEXT://{open},SASL_PLAINTEXT://{users}
        sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
        {rights}
        offsets.topic.num.partitions=1
        ottla.http.listeners=http://{http}
        ottla.log.level=error
        log.dirs={name}"
    );
    let file = folder.path().join(format!("{name}.properties"));
    std::fs::write(&file, config).unwrap();
    let process = Command::new(OTTLA)
        .arg("server")
        .arg(file)
        .current_dir(folder)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let site = Site {
        broker: Broker {
            process,
            address: open,
            http,
        },
        folder: folder.path().to_owned(),
    };
    until(|| site.spawn("topic list").wait().unwrap().success());
    (site, users)
}

fn login(address: &str, user: &str, password: &str) -> String {
    format!(
        "-b {address} -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=SCRAM-SHA-512 \
         -X sasl.username={user} -X sasl.password={password}"
    )
}

fn billing_cannot_import_keys(source: &Site, address: &str, password: &str) {
    let user = users::export(&mut source.cluster())
        .unwrap()
        .unwrap()
        .remove(0);
    let (name, secret) = ("billing", Secret::new(password.trim()));
    let as_billing = Login::new(Mechanism::Scram(user.mechanism), name, secret);
    let access = Access {
        login: Some(as_billing),
        ..Access::default()
    };
    let refusal = users::import(&mut connect(address, access), &user).unwrap_err();
    assert!(refusal.to_string().contains("CLUSTER_ACTION"), "{refusal}");
}

#[test]
fn users_rights_and_settings_come_back_and_only_cluster_action_moves_keys() {
    let folder = tempfile::tempdir().unwrap();
    let [(source, old), (target, new)] = ["source", "target"].map(|name| secured(&folder, name));
    let password = source.run("user create billing");
    source.run("user create both");
    let kept = target.run("user create both");
    source.run("topic create orders -c max.message.bytes=5000");
    source.run("produce orders one");
    source.run("acl create billing all --topic orders");
    source.run("acl create billing alter,describe-configs --cluster");
    source.run("quota set --user billing producer_byte_rate=1000000");
    source.run("cluster config --set log.retention.ms=14d");
    source.run("backup create");
    let billing = |address| login(address, "billing", &password);
    source.says(
        &format!("backup create lesser {}", billing(&old)),
        0,
        &["no users", "CLUSTER_ACTION"],
    );
    source.says(
        &format!("backup restore --suffix .2 {}", billing(&old)),
        5,
        &["CLUSTER_ACTION"],
    );
    billing_cannot_import_keys(&source, &old, &password);

    // This user is authorized for all but the last step, so the restore fails after its topic has
    // become writable.
    target.run("acl create both all --topic *");
    target.run("acl create both all --group *");
    target.run("acl create both cluster-action,describe,alter-configs --cluster");
    let both = login(&new, "both", &kept);
    target.says(&format!("backup restore {both}"), 5, &["not finished"]);
    target.run("produce orders two");
    target.says(
        "backup restore",
        0,
        &["\"both\" exists", "quotas are as of"],
    );
    assert_eq!(
        target.read(&format!("orders {}", billing(&new))),
        ["0=one", "1=two"]
    );
    target.run(&format!("topic list {both}"));
    for line in ["quota list", "user list", "cluster config", "group list"] {
        assert_eq!(target.run(line), source.run(line));
    }
    assert_eq!(
        target
            .cluster()
            .topic_config("orders", "max.message.bytes")
            .unwrap(),
        "5000"
    );
    target.says("backup restore", 4, &["\"orders\" exists"]);
}

#[test]
fn a_whole_restore_of_a_backup_without_users_is_partial() {
    let folder = tempfile::tempdir().unwrap();
    let (site, address) = secured(&folder, "data");
    let user = login(&address, "u", &site.run("user create u"));
    site.run("acl create u all --topic t");
    site.run("topic create t -p 1");
    site.run(&format!("backup create {user}"));
    site.run("topic delete t --yes");
    site.says(
        "backup restore",
        7,
        &[
            "has no users",
            "has no ACLs",
            "has no quotas",
            "has no settings",
            "restored 1 topic",
        ],
    );
    site.run("backup restore --suffix 2");
}

#[test]
fn without_an_authorizer_only_the_login_of_a_super_user_gets_keys() {
    let folder = tempfile::tempdir().unwrap();
    let [(source, old), (target, new)] =
        ["source", "target"].map(|name| with_logins(&folder, name, "super.users=User:admin"));
    let [admin, other] = ["admin", "other"].map(|name| source.run(&format!("user create {name}")));
    let claimed = Identity::new(Principal::user("admin"), [127, 0, 0, 1].into());
    for speaks_for in [None, Some(claimed)] {
        let mut cluster = connect(
            &source.broker.address,
            Access {
                speaks_for,
                ..Access::default()
            },
        );
        assert_eq!(users::export(&mut cluster).unwrap(), None);
    }
    source.run("topic create t -p 1");
    source.says(
        &format!("backup create {}", login(&old, "other", &other)),
        0,
        &["no users", "super.users"],
    );
    source.run(&format!("backup create {}", login(&old, "admin", &admin)));
    let kept = target.run("user create other");
    target.says("backup restore", 0, &["\"other\" exists", "1 user"]);
    for (name, password) in [("admin", admin), ("other", kept)] {
        target.run(&format!("topic list {}", login(&new, name, &password)));
    }
}

#[test]
fn acls_that_lock_the_restore_out_leave_no_group_and_can_come_back_alone() {
    let folder = tempfile::tempdir().unwrap();
    let open = format!("{AUTHORIZER}\nallow.everyone.if.no.acl.found=true");
    let [(source, _), (target, address), (last, _)] =
        ["source", "target", "last"].map(|name| with_logins(&folder, name, &open));
    source.run("topic create t -p 1");
    source.run("acl create billing all --group *");
    source.run("acl create billing all --cluster");
    source.run("backup create");
    let user = login(&address, "u", &target.run("user create u"));
    target.run(&format!("backup restore {user}"));
    assert_eq!(target.run("group list"), source.run("group list"));
    // Simulates a restore that was killed just before it restored the ACLs.
    last.run("backup restore --topics t");
    last.says(
        "backup restore",
        4,
        &["missing some ACLs", "--exclude '.*'"],
    );
    last.says("backup restore --exclude .*", 0, &["restored 2 ACLs"]);
    for site in [target, last] {
        assert_eq!(site.run("acl list"), source.run("acl list"));
    }
}

#[test]
fn credentials_do_not_go_to_a_bucket_that_only_the_cluster_names() {
    let folder = tempfile::tempdir().unwrap();
    let store = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!(
        "s3://b?endpoint=http://{}&retries=0&timeout_ms=200",
        store.local_addr().unwrap()
    );
    let keys = [
        &format!("ottla.archive.url={url}"),
        "ottla.archive.access.key.id=broker",
        "ottla.archive.secret.access.key=s",
    ];
    let site = Site::start(&folder, "data", &keys);
    let own = "--archive-option access_key_id=operator --archive-option secret_access_key=s";
    for verb in ["create", "list", "verify", "restore"] {
        let line = format!("backup {verb} {own}");
        let output = site.broker.ottla(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(&url));
    }
    drop(site);
    store.set_nonblocking(true).unwrap();
    for asked in store.incoming().map_while(Result::ok) {
        assert!(!std::io::read_to_string(asked).unwrap().contains("operator"));
    }
}

fn refusals_and_dry_runs_change_nothing(source: &Site, target: &Site) {
    target.run("topic create other");
    let mut member = target.spawn("consume other -g g");
    until(|| target.run("group list").contains("Stable"));
    let refused = target.spawn("backup restore").wait_with_output().unwrap();
    Command::new("kill")
        .arg(member.id().to_string())
        .status()
        .unwrap();
    member.wait().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("\"g\" has members"));
    source.says(
        "backup restore --dry-run",
        4,
        &["\"t\" exists", "\"_schemas\" exists"],
    );
    for at in ["2001-01-01", "2999-01-01"] {
        target.says(
            &format!("backup restore --at {at}"),
            3,
            &["the archive has \"t\" from 20"],
        );
    }
    target.says("backup restore --topics t,typo", 3, &["no topic \"typo\""]);
    target.says("backup restore --rename t=a/b --dry-run", 2, &["a/b"]);
    target.says(
        "backup restore --dry-run",
        0,
        &["would restore 2 topics, 2 groups"],
    );
    target.says("topic describe t", 3, &[]);
}

#[test]
fn a_group_goes_on_a_schema_keeps_its_id_and_nothing_is_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| Site::start(&folder, name, &[]));
    let schema = |site: &Site, line: &str| {
        site.run(&format!(
            "schema {line} --registry http://{}/schema-registry",
            site.broker.http
        ))
    };
    for kind in ["int", "long", "string"] {
        std::fs::write(
            folder.path().join(format!("{kind}.avsc")),
            format!("\"{kind}\""),
        )
        .unwrap();
    }
    schema(&source, "create b int.avsc");
    schema(&source, "create a long.avsc");
    source.run("topic create t -p 1");
    source.run("produce t a b c");
    let position = |offset| [(("t".to_owned(), 0), (offset, "note".to_owned()))].into();
    for (group, offset) in [("g", 2), ("ahead", 99)] {
        source
            .cluster()
            .commit_with_metadata(group, NON_MEMBER, &position(offset))
            .unwrap();
    }
    source.run("backup create");
    source.run("backup create only --topics t");
    refusals_and_dry_runs_change_nothing(&source, &target);

    target.run("backup restore");
    assert_eq!(
        target.cluster().committed_with_metadata("ahead").unwrap(),
        position(3)
    );
    assert_eq!(target.read("t -g g"), ["2=c"]);
    let [old, new] =
        [&source, &target].map(|site| schema(site, "create c string.avsc") + &schema(site, "list"));
    assert_eq!(old, new);
    // The last backup covers only some topics, and must not be mistaken for a backup of the whole
    // cluster.
    source.run("backup create --topics t");
    target.says(
        "backup restore",
        3,
        &["\"_schemas\" is archived only up to"],
    );
    source.run("topic delete t --yes");
    source.run("backup create");
    target.says("backup restore", 4, &["\"t\" is left out"]);
    source.says("backup restore only", 0, &["positions of the last backup"]);
    assert_eq!(source.read("t -g g"), ["2=c"]);
}

#[test]
fn a_log_begins_where_it_began_then_and_retention_takes_nothing_unawares() {
    let folder = tempfile::tempdir().unwrap();
    let source = Site::start(&folder, "source", &["log.initial.task.delay.ms=3600000"]);
    let eager = [
        "log.initial.task.delay.ms=0",
        "log.retention.check.interval.ms=50",
        "log.retention.ms=1",
    ];
    let target = Site::start(&folder, "target", &eager);
    source.run("topic create old young -p 1");
    let record = Record {
        timestamp_ms: 1_000,
        value: Some(b"v".to_vec()),
        ..Record::default()
    };
    Producer::new(source.cluster())
        .send("old", &vec![record; 3])
        .unwrap();
    source.run("produce young v");
    source.run("backup create");
    let before_ms = source.catalog().newest().unwrap().time_ms;
    source.run("topic trim old --before 2 --yes");
    source.run("backup create");
    target.says("backup restore", 0, &["\"old\" gets retention.ms=-1"]);
    target.run(&format!(
        "backup restore --rename old=before --at {before_ms}"
    ));
    target.run("backup restore --rename old=all --all-records");
    target.run("backup restore --rename old=expiring --keep-retention");
    until(|| {
        target
            .spawn("consume expiring -e")
            .wait_with_output()
            .unwrap()
            .stdout
            .is_empty()
    });
    assert_eq!(target.read("old"), ["2=v"]);
    assert_eq!(
        ["before", "all", "young"].map(|topic| target.read(topic).len()),
        [3, 3, 1]
    );
    assert_eq!(
        target
            .cluster()
            .topic_config("young", "retention.ms")
            .unwrap(),
        "604800000"
    );
}

#[test]
fn all_records_come_back_although_the_log_has_started_again_inside_a_batch() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(&folder, "data", &[]);
    site.run("topic create t -p 1");
    site.run("produce t a b c");
    site.run("backup create");
    site.run("produce t d e");
    site.run("topic trim t --before 3 --yes");
    site.run("backup create");
    // A mirror whose records have expired takes the next batch whole. If its source was truncated,
    // that batch may have other records at offsets that are archived already.
    site.rewrite_last_object("t", |piece| {
        assert_eq!((piece.log_start, piece.offsets.clone()), (3, 3..5));
        let mut builder = BatchBuilder::new();
        for value in ["x", "y", "d", "e"] {
            builder.append(now_ms(), None, Some(value.as_bytes()), &[]);
        }
        let mut batch = builder.build().unwrap();
        batch.stamp(Offset(1), LeaderEpoch(0));
        piece.batches = batch.freeze();
    });
    site.run("backup restore --rename t=all --all-records");
    assert_eq!(site.read("all"), ["0=a", "1=b", "2=c", "3=d", "4=e"]);
    site.run("backup restore --rename t=kept");
    assert_eq!(site.read("kept"), ["3=d", "4=e"]);
}

#[test]
fn a_lost_object_refuses_or_is_named_and_its_abort_marker_still_counts() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(&folder, "data", &[]);
    site.run("topic create t -p 1");
    let [mut first, mut second] = ["first", "second"].map(|id| Writer::new(&site, id));
    first.put("t", 0, 0, "open");
    second.put("t", 0, 0, "aborted");
    site.run("backup create");
    second.end(false);
    // This call waits for the transaction marker, which then gets an archive object of its own.
    second.1.add(&mut second.0, &("t".to_owned(), 0)).unwrap();
    site.run("backup create");
    site.run("produce t a b");
    second.put("t", 0, 1, "committed");
    second.end(true);
    first.end(false);
    until(|| site.read("t").len() == 3);
    site.run("backup create");
    let object = site.object("t", 2);
    damage(&object);
    site.says(
        "backup restore --rename t=damaged",
        8,
        &["offsets 2 to 2 are damaged"],
    );
    site.says(
        "backup restore --rename t=damaged --allow-missing",
        7,
        &["offsets 2 to 2"],
    );
    std::fs::remove_file(object).unwrap();
    site.says(
        "backup restore --rename t=lost --dry-run",
        8,
        &["2 to 2 are missing", "restored exactly"],
    );
    site.says(
        "backup restore --rename t=lost --allow-missing",
        7,
        &["2 to 2", "3 to 3 were replaced"],
    );
    for topic in ["damaged", "lost"] {
        assert_eq!(site.read(topic), ["4=b", "5=committed"]);
    }
}

#[test]
fn a_resumed_run_names_the_damage_that_an_earlier_one_went_around() {
    let folder = tempfile::tempdir().unwrap();
    let (site, address) = secured(&folder, "data");
    let user = login(&address, "u", &site.run("user create u"));
    site.run("acl create u all --cluster");
    site.run("topic create t -p 1");
    for value in ["a", "b", "c"] {
        site.run(&format!("produce t {value}"));
        site.run("backup create");
    }
    damage(&site.object("t", 1));
    // The first attempt fails after restoring the records, and the second after restoring the group
    // offsets.
    let restore = "backup restore --rename t=copy --allow-missing";
    for right in [
        "create,read,write,describe-configs --topic *",
        "all --group *",
    ] {
        site.run(&format!("acl create u {right}"));
        site.says(&format!("{restore} {user}"), 5, &["1 to 1", "not finished"]);
    }
    site.says(restore, 7, &["1 to 1 are damaged"]);
    assert_eq!(site.read("copy"), ["0=a", "2=c"]);
}

#[test]
fn a_name_means_the_topic_that_had_it_at_the_restore_time() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(
        &folder,
        "data",
        &["ottla.deleted.topics.retention.ms=3600000"],
    );
    let back_up = |value: &str| {
        site.run(&format!("produce t {value}"));
        site.run("backup create");
        ottla_state::time_text(site.catalog().newest().unwrap().time_ms)
    };
    site.run("topic create t -p 1");
    let first = back_up("a");
    site.run("topic delete t --yes");
    site.run("topic create t -p 1");
    let second = back_up("stray");
    site.run("topic delete t --yes --purge");
    site.run("topic undelete t");
    back_up("b");
    site.run(&format!("backup restore --rename t=first --at {first}"));
    site.run(&format!("backup restore --rename t=second --at {second}"));
    assert_eq!(site.read("first"), ["0=a"]);
    assert_eq!(site.read("second"), ["0=stray"]);
    let target = Site::start(&folder, "target", &[]);
    target.run("backup restore");
    assert_eq!(target.read("t"), ["0=a", "1=b"]);
    assert_eq!(site.digest("t --archive archive"), site.digest("t"));
}

#[test]
fn a_restore_fails_without_a_topic_that_the_backups_no_longer_select() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(&folder, "data", &[]);
    site.run("topic create kept dropped -p 1");
    site.run("backup create");
    let goal = Goal::now(&mut site.cluster(), &|name| name == "kept", true).unwrap();
    site.catalog().publish(goal.manifest).unwrap();
    let restore = "backup restore --suffix .back";
    site.says(restore, 3, &["\"dropped\" is archived only up to"]);
    site.run(&format!("{restore} --exclude dropped"));
}

#[test]
fn a_topic_that_every_backup_left_out_refuses_a_restore_that_means_it() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(&folder, "data", &[]);
    site.run("topic create t1 -p 1");
    site.run("backup create");
    site.run("topic create t2 -p 1");
    let mut goal = Goal::now(&mut site.cluster(), &|_| true, true).unwrap();
    let stuck = goal.tasks.iter().find(|task| task.topic == "t2").unwrap();
    goal.leave_out(stuck.topic_id, "partition 0 has no leader");
    site.catalog().publish(goal.manifest).unwrap();
    site.run("topic delete t1 t2 --yes");
    for line in ["backup restore --topics t.*", "backup restore"] {
        site.says(line, 3, &["\"t2\"", "has no leader"]);
    }
    site.run("backup restore --exclude t2");
}

#[test]
fn a_compacted_topic_keeps_its_gaps_and_a_time_that_compaction_took_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::start(&folder, "data", &[]);
    site.run("topic create t -p 1 -c cleanup.policy=compact -c ottla.state.window.ms=0");
    site.run("produce t -K: a:1 b:1");
    let early_ms = now_ms();
    until(|| now_ms() > early_ms);
    site.run("produce t -K: a:2");
    site.run("produce t -K: a:3");
    until(|| {
        site.run(&format!("topic compact t --http {}", site.broker.http));
        site.read("t").len() == 2
    });
    site.run("backup create");
    let early = format!("backup restore --suffix 2 --at {early_ms}");
    site.says(&early, 8, &["were compacted", "the oldest time that"]);
    site.run("backup restore --suffix 2");
    assert_eq!(site.read("t2"), ["1=1", "3=3"]);
    assert_eq!(site.digest("t2"), site.digest("t"));
}

#[test]
fn a_command_and_the_brokers_leave_out_a_topic_whose_object_was_compacted_after_their_time() {
    const WHY: &str = "compaction removed records before they were copied";
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive");
    let site = Site::start(&folder, "data", &[]);
    site.run("topic create t u -p 1 -c cleanup.policy=compact");
    site.run("produce t -K: a:1 b:1");
    site.run("produce u -K: a:1");
    site.run("backup create");
    // Only the objects of this writer remain. The compaction is later than any backup of the test.
    site.rewrite_last_object("t", |piece| {
        piece.append_metadata.as_mut().unwrap().compaction = WindowBound {
            below: Offset(2),
            cut: Offset(2),
            time_ms: Some(now_ms() + 3_600_000),
        };
    });
    std::fs::remove_dir_all(archive.join("manifests")).unwrap();

    site.says("backup create", 7, &[WHY]);
    let command_ms = site.catalog().newest().unwrap().time_ms;
    drop(site);
    let url = format!("ottla.archive.url={}", archive.display());
    let site = Site::start(&folder, "data", &[&url, "ottla.archive.interval.ms=1000"]);
    until(|| {
        let newest = site.catalog().newest().unwrap();
        assert!(newest.topics.iter().all(|topic| topic.name != "t"));
        newest.time_ms > command_ms
            && newest.current().any(|topic| topic.name == "u")
            && newest.lacks.iter().any(|lack| lack.contains(WHY))
    });
}

/// Returns the partition, offset and checksum of each batch of `t`.
fn batches(site: &Site) -> Vec<(i32, i64, u32)> {
    let mut cluster = site.cluster();
    let leaders = cluster.leaders(&["t".to_owned()].into()).unwrap();
    let from = leaders.keys().map(|at| (at.clone(), 0)).collect();
    let mut all = Vec::new();
    for (at, stretch) in cluster.fetch_ranges(&leaders, &from, Limits::default()) {
        all.extend(
            stretch
                .unwrap_or_default()
                .headers()
                .map(|one| (at.1, one.base_offset.0, one.crc)),
        );
    }
    all
}

#[test]
fn it_goes_on_after_it_or_the_broker_was_killed_and_takes_no_producer_meanwhile() {
    let folder = tempfile::tempdir().unwrap();
    let (source, port) = (Site::start(&folder, "source", &[]), free_port().to_string());
    let start = || Site {
        broker: Broker::start_on(&folder.path().join("target"), &port, 0),
        folder: source.folder.clone(),
    };
    source.run("topic create t -p 12");
    let record = |partition| Record {
        partition,
        timestamp_ms: -1,
        value: Some(vec![7; 5_000]),
        ..Record::default()
    };
    let grow = || {
        Producer::new(source.cluster())
            .send("t", &Vec::from_iter((0..12).map(record)))
            .unwrap();
        source.run("backup create");
    };
    (0..8).for_each(|_| grow());
    let (wanted, target) = (batches(&source), start());
    // Each of the 96 batches is one write. The first gate is never opened.
    let restore_until = |writes: usize| {
        let gate = WriteGate::start(&target.broker.address, writes);
        let address = gate.address;
        let line = format!("backup restore --parallel 2 --timeout 2m -b {address}");
        let restore = target.spawn(&line);
        until(|| gate.is_reached());
        (restore, gate)
    };
    let (mut killed, _) = restore_until(3);
    until(|| !batches(&target).is_empty());
    assert!(killed.try_wait().unwrap().is_none());
    killed.kill().unwrap();
    killed.wait().unwrap();
    let early = target.spawn("produce t early").wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&early.stderr);
    assert_eq!(early.status.code(), Some(1), "{said}");
    assert!(said.contains("restore"), "{said}");
    let waits = said.matches("trying again").count();
    assert_eq!(waits, 1, "one of the 12 partitions is waited for: {said}");
    target.says("backup restore --all-records", 4, &["resume it with --at"]);
    // A newer backup does not change the point in time of a restore that has already started.
    grow();
    let reached = batches(&target).len();
    let (second, gate) = restore_until(10);
    until(|| batches(&target).len() > reached + 4);
    assert!(batches(&target).len() < wanted.len());
    drop(target);
    let target = start();
    gate.open();
    let output = second.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(batches(&target), wanted);
    target.run("produce t late");
}

#[test]
fn a_plan_for_a_smaller_cluster_that_is_in_use_leaves_both_working() {
    let configs =
        |text: &str| Configs::from_iter(text.split_whitespace().map(|one| key_value(one).unwrap()));
    let mut topic = SourceTopic::default();
    topic.settings.replication_factor = 3;
    topic.settings.inherited = configs("cleanup.policy=compact retention.ms=5");
    topic.settings.configs = configs(
        "min.insync.replicas=2 ottla.mirror.of=link:a leader.replication.throttled.replicas=*",
    );
    let mut source = Source {
        topics: vec![topic],
        ..Source::default()
    };
    source.settings.cluster = configs(
        "min.insync.replicas=2 log.retention.ms=1 ottla.archive.id=a max.connections=5 \
         message.max.bytes=9",
    );
    let mut target = Target {
        brokers: 1,
        topics: ["other".to_owned()].into(),
        defaults: configs("cleanup.policy=delete retention.ms=5"),
        ..Target::default()
    };
    target.settings.cluster = configs("max.connections=7");
    let plan = Plan::new(source, &target, &RestoreRequest::default(), 0);
    assert_eq!(plan.topics[0].replication_factor, 1);
    assert_eq!(
        plan.topics[0].configs,
        configs("cleanup.policy=compact min.insync.replicas=1")
    );
    assert_eq!(plan.settings.cluster, configs("message.max.bytes=9"));
    assert_eq!(plan.notes.len(), 6, "{:?}", plan.notes);
}
