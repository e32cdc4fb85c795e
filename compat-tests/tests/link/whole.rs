//! Tests links that copy a whole cluster, their comparison, and changes to a link in place.

use super::*;

const LOGIN: &str = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=SCRAM-SHA-512";

/// Starts a broker with an authorizer. Returns it with its address for SCRAM users.
fn with_users(change: impl FnOnce(Settings) -> Settings) -> Result<(Broker, String)> {
    let users = format!("127.0.0.1:{}", free_port()?);
    let broker = Broker::start_ours(|settings| {
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
        let key = "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config";
        let secured = secured(settings, &users).with("sasl.enabled.mechanisms", "SCRAM-SHA-512");
        change(secured.with(key, module))
    })?;
    Ok((broker, users))
}

/// Gives a user a new password, and returns the flags with which it logs in.
fn user(at: &str, name: &str) -> Result<String> {
    let password = ottla(at, &format!("user create {name} --replace"))?;
    let password = password.trim();
    Ok(format!(
        "{LOGIN} -X sasl.username={name} -X sasl.password={password}"
    ))
}

fn for_source(login: &str) -> String {
    login.replace("-X ", "--source-property ")
}

/// Returns the exit code of a check, and the verdicts and kinds of its list without the notes.
fn check(at: &str, flags: &str) -> Result<(i32, String)> {
    let output = attempt(at, &format!("link check {flags} -o json"))?;
    let all: Vec<Value> = serde_json::from_str(&output.stdout).with_context(|| output.all())?;
    let listed = all.iter().filter(|one| one["verdict"] != "note");
    let mut words = Vec::from_iter(listed.map(|one| format!("{}:{}", one["verdict"], one["kind"])));
    words.dedup();
    let code = output.status.code().context("no exit code")?;
    Ok((code, words.join(" ").replace('"', "")))
}

fn soon_finds(at: &str, flags: &str, code: i32, kinds: &str) -> Result<()> {
    eventually(|| {
        let found = check(at, flags)?;
        ensure!(found == (code, kinds.to_owned()), "{found:?}");
        Ok(())
    })
}

#[test]
fn a_check_lists_what_is_hidden_and_what_is_missing_until_all_is_copied() -> Result<()> {
    let future = "log.message.timestamp.after.max.ms";
    let (source, a_users) = with_users(|it| it.with(future, 987_654_321))?;
    let (copy, b_users) = with_users(|it| it)?;
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let reader = for_source(&user(a, "reader")?);
    ottla(
        a,
        "topic create orders -p 1; produce orders a b; acl create shop write --topic orders; \
         acl create reader read,describe-configs --topic *; quota set --user shop \
         producer_byte_rate=1000",
    )?;
    let create = format!("link create l --from {a_users} --topics .* {reader}");
    refused(
        b,
        &format!("{create} --acls"),
        "needs DESCRIBE on the source",
    )?;
    ottla(b, &create)?;
    let hidden = "unknown:cluster unknown:acl unknown:quota unknown:user";
    soon_finds(b, "l", 7, hidden)?;
    assert!(ottla(b, "topic config orders")?.contains("987654321"));
    ottla(a, "acl create reader describe,describe-configs --cluster")?;
    soon_finds(b, "l", 8, "differs:acl differs:quota differs:user")?;

    // The result shows the source's ACLs and users, so the right to see a link is not enough.
    let clerk = user(b, "clerk")?;
    ottla(b, "acl create clerk describe-configs --cluster")?;
    refused(&b_users, &format!("link check l {clerk}"), "ALTER on")?;
    refused(
        &b_users,
        &format!("link status l+check {clerk}"),
        "ALTER on",
    )?;
    ottla(b, "acl create clerk alter --cluster")?;
    refused(
        &b_users,
        &format!("link alter l --acls {clerk}"),
        "super user",
    )?;
    refused(
        &b_users,
        &format!("link alter l --quotas {clerk}"),
        "ALTER_CONFIGS",
    )?;

    ottla(b, "link alter l --acls --quotas; user create reader")?;
    soon_finds(b, "l", 0, "")?;
    soon_finds(b, &format!("l --records {reader}"), 0, "")?;

    // Neither kind of fence is copied, and the link removes only what it has created.
    ottla(
        a,
        "topic config orders --set max.message.bytes=78; acl create * write --topic orders --deny; \
         acl delete shop write --topic orders --yes; quota set --user shop producer_byte_rate=2000",
    )?;
    soon_finds(b, "l", 8, "differs:acl")?;
    let acls = ottla(b, "acl list")?;
    assert!(
        acls.contains("clerk") && !acls.contains("shop") && !acls.contains("User:*"),
        "{acls}"
    );
    assert!(ottla(b, "quota list")?.contains("2000"));
    ottla(
        b,
        &format!("link promote l; produce orders {}", "x".repeat(100)),
    )
    .map(drop)
}

#[test]
fn a_link_gets_a_new_password_and_other_topics_in_place() -> Result<()> {
    let (source, a_users) = with_users(|it| it)?;
    let copy = Broker::start_ours(quick)?;
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let (old, new) = (for_source(&user(a, "old")?), for_source(&user(a, "new")?));
    ottla(
        a,
        "topic create one two -p 1; acl create old read,describe-configs --topic *; \
         acl create new read,describe-configs --topic *",
    )?;
    ottla(
        b,
        &format!("link create l --from {a_users} --topics .* --exclude two {old}"),
    )?;
    refused(b, "topic describe two", "does not exist")?;
    let wrong = new.replace("password=", "password=x");
    refused(b, &format!("link alter l {wrong}"), "cannot log in")?;
    refused(b, &format!("link alter l --from {b}"), "another cluster")?;
    ottla(b, &format!("link alter l {new}"))?;
    ottla(
        a,
        "acl create old read --topic * --deny; produce one a; produce two a",
    )?;
    soon_equal(a, b, "one")?;

    ottla(b, "link alter l --exclude one")?;
    soon_equal(a, b, "two")?;
    ottla(a, "produce one b")?;
    refused(b, "produce one c", "is a mirror")?;
    // This address takes no login, so the link would fail there with its old properties.
    ottla(b, &format!("link alter l --exclude none --from {a}"))?;
    soon_equal(a, b, "one")?;
    assert_eq!(ottla(b, "link list -o ndjson")?.lines().count(), 1);
    soon_has_problems(b, &[]).map(drop)
}

#[test]
fn a_copy_gets_the_replicas_of_its_source_or_the_check_names_them() -> Result<()> {
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let source = Cluster::start(folders[0].path(), 3)?;
    let mut large = Cluster::planned(folders[1].path(), 3)?;
    for number in 1..=3 {
        let settings = large.settings_mut(number);
        *settings = settings.clone().with("default.replication.factor", 1);
        large.begin(number)?;
    }
    large.wait_until_ready()?;
    let small = Broker::start_ours(quick)?;
    let (a, b, c) = (&source.bootstrap, &large.bootstrap, small.bootstrap());
    ottla(a, "topic create t -p 1 --replication-factor 3")?;
    ottla(a, "topic config t --set min.insync.replicas=3")?;
    soon_finds(b, &format!("--from {a}"), 0, "")?;
    soon_finds(c, &format!("--from {a}"), 8, "differs:replicas")?;
    for at in [b, c] {
        ottla(at, &format!("link create l --from {a} --topics t"))?;
    }
    soon_finds(b, "l", 0, "")?;
    soon_finds(c, "l", 8, "differs:replicas differs:setting")
}

#[test]
fn a_check_finds_members_transactions_and_other_records() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(a, "topic create t -p 1; produce t a b")?;
    ottla(b, &format!("link create l --from {a} --topics t"))?;
    let member = read_one(a, "readers", "t")?;
    let producer = transactions(a, "t")?;
    soon_finds(b, "l", 8, "differs:members differs:transaction")?;
    drop(member);
    producer.commit_transaction(TIMEOUT)?;
    soon_finds(b, "l --records", 0, "")?;
    ottla(b, "link pause l")?;
    ottla(a, "produce t there")?;
    soon_finds(b, "l", 8, "differs:records")?;
    ottla(b, "link promote l --now; produce t here")?;
    soon_finds(b, "l", 8, "differs:records")?;
    soon_says(
        b,
        "link check l --records",
        "differs from the source in 1 record(s)",
    )
}

#[test]
fn users_of_apache_kafka_log_in_with_their_passwords() -> Result<()> {
    require!(JAVA);
    let folder = tempfile::tempdir()?;
    let kafka = Broker::start_apache_kafka_in(Settings::new(folder.path())?, &[])?;
    let (copy, b_users) = with_users(|it| it)?;
    let (a, b) = (kafka.bootstrap(), copy.bootstrap());
    let (shop, theirs) = (user(a, "shop")?, user(a, "both")?);
    let ours = user(b, "both")?;
    let dir = kafka.settings().data();
    let dir = dir.display();
    ottla(
        b,
        &format!("link create l --from {a} --topics .* --users-from {dir}"),
    )?;
    let logs_in = |login: &str| ottla(&b_users, &format!("topic list {login}")).is_ok();
    assert!(logs_in(&shop) && logs_in(&ours) && !logs_in(&theirs));
    refused(b, &format!("user import {dir}"), "keep their passwords")?;
    ottla(
        b,
        &format!("user import {dir} --replace both; user import {dir}"),
    )?;
    assert!(logs_in(&theirs) && !logs_in(&ours));
    soon_finds(b, "l", 0, "")
}
