//! A state table equals its database through random changes and migrations, while partitions lag
//! behind each other, commits fail, and committers take turns.

use anyhow::Context as _;
use ottla_compat_tests::upgrade::ottla_ok;
use ottla_table::verify::verify;
use serde_json::{Value, json};

use super::database::{Database, Style, name_of};
use super::*;

fn produce(world: &World, events: impl Iterator<Item = (i32, Record)>) -> Result<()> {
    let producer = &world.producer.lock().0;
    for (partition, record) in events {
        producer.send("t", partition, &record)?;
    }
    producer.flush(client::TIMEOUT)
}

fn check(world: &World, database: &Database) -> Result<()> {
    let (names, mut rows) = reader::fields(world.export()?)?;
    let wanted = Vec::from_iter(database.columns.iter().map(name_of));
    if database.style == Style::OneTable {
        ensure!(names == wanted, "{names:?}");
    } else {
        // These tables keep dropped columns, and infer none from nulls.
        let project = |row: &Value| wanted.iter().map(|it| (it, row[it].clone())).collect();
        rows = rows.iter().map(project).collect();
    }
    rows.sort_by_key(|row| row["id"].as_i64());
    let expected = Value::from_iter(database.rows.values().cloned());
    ensure!(
        Value::from(rows.clone()) == expected,
        "\n{}\n{expected}",
        Value::from(rows)
    );
    let tables = Tables::new(world.store.store("verify"), &world.tables.to_string_lossy());
    let store = tables.of("t", world.topic_id()?);
    let head = store.head()?.unwrap();
    let mut cluster = world.connect()?;
    let mut source = Source {
        brokers: &mut Remote::new(&mut cluster),
        schemas: &mut NoSchemas,
    };
    let report = verify(
        &store,
        &head,
        head.metadata.current().unwrap(),
        "t",
        &mut source,
    )?;
    ensure!(report.differences == 0, "{report:?}");
    Ok(())
}

fn run(style: Style, seed: u64) -> Result<()> {
    let (mut world, _broker, _folder) = World::start("state")?;
    world.format = "debezium";
    let mut database = Database::new(seed);
    database.style = style;
    if style != Style::OneTable {
        (0..12).for_each(|id| database.change_row(id));
    }
    let is_down = Arc::new(Mutex::new(false));
    let new_committer = || {
        let is_down = Arc::clone(&is_down);
        let mut random = StdRng::seed_from_u64(seed);
        world.committer(move || {
            (*is_down.lock() && random.random_ratio(1, 10)).then_some(Fault::Fails)
        })
    };
    let mut committers = [new_committer()?, new_committer()?];
    let mut settings = settings();
    settings.hints.infers = style == Style::WithoutSchemas;
    for round in 0..20 {
        database.change_a_row();
        for _ in 0..database.random.random_range(0..12) {
            match database.random.random_ratio(1, 5) {
                true => database.migrate(),
                false => database.change_a_row(),
            }
        }
        let Database {
            random,
            events,
            renames,
            ..
        } = &mut database;
        let committer = &mut committers[usize::from(random.random_ratio(1, 4))];
        match random.random_range(0..8) {
            0 => *committer = new_committer()?,
            1 => settings.rebuild = round.to_string(),
            _ => {}
        }
        committer.settings = Some(settings.clone());
        let ahead = random.random_range(0..2 * PARTITIONS);
        produce(&world, events.extract_if(.., |it| it.0 == ahead))?;
        *is_down.lock() = random.random_ratio(1, 3);
        let committed = world.commit(committer, Duration::ZERO);
        ensure!(
            std::mem::take(&mut *is_down.lock()) || committed.is_ok(),
            "{committed:?}"
        );
        produce(&world, events.drain(..))?;
        settings.hints.renames.clone_from(renames);
        committer.settings = Some(settings.clone());
        world.commit(committer, Duration::ZERO)?;
        check(&world, &database).with_context(|| format!("seed {seed}, round {round}"))?;
    }
    Ok(())
}

#[test]
fn a_state_table_equals_its_database_through_migrations() -> Result<()> {
    (0..quick_or_long(4, 100)).try_for_each(|seed| run(Style::OneTable, seed))
}

#[test]
fn partitions_that_are_routed_to_one_topic_follow_each_others_migrations() -> Result<()> {
    // In seed 5, a placeholder overtakes its value. In seed 48, a late event splits a version.
    [48].into_iter()
        .chain(3..quick_or_long(6, 100))
        .try_for_each(|seed| run(Style::Partitioned, seed))
}

#[test]
fn events_without_schemas_follow_migrations() -> Result<()> {
    (0..quick_or_long(3, 100)).try_for_each(|seed| run(Style::WithoutSchemas, seed))
}

/// Restores the topic from a new backup, and commits the table that continues the old one.
fn restore(world: &World, settings: &mut Settings) -> Result<Committer> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().display();
    settings.continues = vec![world.topic_id()?];
    ottla_ok(&world.bootstrap, &format!("backup create {vault}"))?;
    ottla_ok(&world.bootstrap, "topic delete t --yes")?;
    ottla_ok(
        &world.bootstrap,
        &format!("backup restore {vault} --topics t"),
    )?;
    world.producer.lock().0 = Producer::new(&world.bootstrap, &[("linger.ms", "0")])?;
    let old = world.store.lock().objects.clone();
    let mut committer = world.healthy()?;
    committer.settings = Some(settings.clone());
    world.commit(&mut committer, Duration::ZERO)?;
    world
        .store
        .lock()
        .objects
        .retain(|path, _| !old.contains_key(path));
    Ok(committer)
}

fn run_with_compaction(seed: u64) -> Result<()> {
    let (mut world, _broker, _folder) = World::start("state")?;
    world.format = "debezium";
    client::alter_topic(&world.bootstrap, "t", &[("cleanup.policy", "compact")])?;
    let mut database = Database::new(seed);
    database.is_compacted = true;
    let mut committer = world.healthy()?;
    let mut settings = settings();
    for round in 0..10 {
        (0..15).for_each(|_| database.change_a_row());
        database.migrate();
        (0..5).for_each(|_| database.change_a_row());
        // A connector that has crashed sends its last events again.
        let kept = database.random.random_range(0..2 * database.events.len());
        let again = Vec::from_iter(database.events.iter().skip(kept).cloned());
        produce(&world, database.events.drain(..))?;
        settings.hints.renames.clone_from(&database.renames);
        committer.settings = Some(settings.clone());
        world.commit(&mut committer, Duration::ZERO)?;
        if database.random.random() {
            ottla_ok(&world.bootstrap, "topic compact t --wait")?;
        }
        produce(&world, again.into_iter())?;
        match database.random.random_range(0..4) {
            0 => committer = world.healthy()?,
            1 => settings.rebuild = round.to_string(),
            2 => committer = restore(&world, &mut settings)?,
            _ => {}
        }
        committer.settings = Some(settings.clone());
        world.commit(&mut committer, Duration::ZERO)?;
        check(&world, &database).with_context(|| format!("seed {seed}, round {round}"))?;
    }
    Ok(())
}

#[test]
fn a_state_table_equals_its_database_through_compactions_and_restores() -> Result<()> {
    (0..quick_or_long(3, 60)).try_for_each(run_with_compaction)
}

fn run_with_reused_names(seed: u64) -> Result<()> {
    let (mut world, _broker, _folder) = World::start("state")?;
    world.format = "debezium";
    let mut database = Database::new(seed);
    database.connector = ["postgresql", "mysql"][usize::from(seed % 4 == 3)];
    for name in ["b", "c"] {
        let of = ["string", "int32"][database.random.random_range(0..2)];
        database.columns.push(json!({"field": name, "type": of}));
    }
    (0..12).for_each(|id| database.change_row(id));
    database.reuse_names();
    let mut committer = world.healthy()?;
    for round in 0..3 {
        produce(&world, database.events.drain(..))?;
        world.commit(&mut committer, Duration::ZERO)?;
        let doubts = ottla_table::Properties::of(&committer.head().unwrap().metadata)?
            .upkeep
            .doubts;
        for row in reader::fields(world.export()?)?.1 {
            for (name, value) in &database.rows[&(row["id"].as_i64().unwrap() as i32)] {
                let is_named = doubts
                    .unconfirmed(None)
                    .any(|it| *it.doubt.column == **name);
                ensure!(
                    is_named || row[name] == *value,
                    "round {round}: {name} differs after {:?}",
                    database.renames
                );
            }
        }
        (0..12).for_each(|id| database.change_row(id));
    }
    produce(&world, database.events.drain(..))?;
    committer
        .settings
        .as_mut()
        .unwrap()
        .hints
        .renames
        .clone_from(&database.renames);
    world.commit(&mut committer, Duration::ZERO)?;
    check(&world, &database).with_context(|| format!("with the hints {:?}", database.renames))
}

#[test]
fn a_column_that_takes_anothers_name_is_right_or_named_and_a_late_hint_corrects_it() -> Result<()> {
    (0..quick_or_long(12, 300))
        .try_for_each(|seed| run_with_reused_names(seed).with_context(|| format!("seed {seed}")))
}

#[test]
fn a_rebuild_gives_a_log_table_of_level_1_the_columns_of_a_new_one() -> Result<()> {
    let (mut world, _broker, _folder) = World::start("log")?;
    world.format = "auto";
    let mut database = Database::new(1);
    database.change_a_row();
    produce(&world, database.events.drain(..))?;
    let mut committer = world.healthy()?;
    committer.settings = None;
    world.commit(&mut committer, FOREVER)?;
    ensure!(reader::fields(world.export()?)?.0 == ["value"]);
    committer.settings = Some(Settings {
        rebuild: "1".to_owned(),
        ..settings()
    });
    world.commit(&mut committer, FOREVER)?;
    let names = reader::fields(world.export()?)?.0;
    ensure!(names == ["before", "after", "source", "op"], "{names:?}");
    Ok(())
}

#[test]
fn a_table_of_level_1_gets_the_right_rows_and_keeps_its_columns_until_a_rebuild() -> Result<()> {
    let (mut world, _broker, _folder) = World::start("state")?;
    world.format = "debezium";
    let mut database = Database::new(1);
    for _ in 0..30 {
        database.migrate();
        database.change_a_row();
    }
    produce(&world, database.events.drain(..))?;
    let mut committer = world.healthy()?;
    committer.settings = None;
    world.commit(&mut committer, FOREVER)?;
    let before = reader::metadata(world.export()?)?;
    ensure!(reader::fields(&world.tables)?.1.len() > database.rows.len());

    let mut settings = settings();
    settings.hints.renames.clone_from(&database.renames);
    committer.settings = Some(settings.clone());
    world.commit(&mut committer, FOREVER)?;
    let after = reader::metadata(world.export()?)?;
    ensure!(reader::fields(&world.tables)?.1.len() == database.rows.len());
    for kept in ["/schemas", "/location", "/snapshots/0"] {
        ensure!(before.pointer(kept) == after.pointer(kept), "{kept}");
    }

    settings.rebuild = "1".to_owned();
    committer.settings = Some(settings);
    world.commit(&mut committer, FOREVER)?;
    check(&world, &database)
}

#[test]
fn many_placeholders_do_not_change_how_verify_converts_other_rows() -> Result<()> {
    let (mut world, _broker, _folder) = World::start("state")?;
    world.format = "debezium";
    let mut database = Database::new(1);
    (0..4_000).for_each(|number| database.change_row(number / 2));
    database
        .columns
        .push(json!({"field": "b", "type": "int32", "default": 7}));
    for row in database.rows.values_mut() {
        row.insert("b".to_owned(), 7.into());
    }
    database.change_a_row();
    produce(&world, database.events.drain(..))?;
    world.commit(&mut world.healthy()?, FOREVER)?;
    check(&world, &database)
}
