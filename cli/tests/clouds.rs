//! Runs a broker whose archive and tier are in Azurite, or in a mock of Google Cloud Storage.

use ottla_testkit::clouds::Cloud;
use ottla_testkit::dev::Broker;
use ottla_testkit::require;
use ottla_testkit::wait::until;

fn tiers_backs_up_and_restores(cloud: &Cloud) {
    let folder = tempfile::tempdir().unwrap();
    let secret = format!("{}={}", cloud.secret.0, cloud.secret.1);
    let settings = [
        &format!("ottla.archive.url={}", cloud.url),
        &format!("ottla.archive.options={secret}"),
        "ottla.archive.interval.ms=1000",
        "remote.log.storage.system.enable=true",
        "remote.log.manager.task.interval.ms=200",
        "log.retention.check.interval.ms=200",
        "ottla.tier.cache.bytes=0",
    ];
    let broker = Broker::start_set(folder.path(), &settings);
    let run = |line: &str| broker.ottla(&Vec::from_iter(line.split(' ')));
    let ottla = |line: &str| {
        let output = run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    ottla("topic create t -p 1 -c remote.storage.enable=true -c local.retention.ms=1000");
    let has_segment = |base: u64| folder.path().join(format!("t-0/{base:020}.log")).exists();
    ottla("produce t cold");
    until(|| has_segment(1) && !has_segment(0));
    assert_eq!(ottla("consume t -e -f %v"), "cold");

    let archive = format!("{} --archive-option {secret}", cloud.url);
    // The newest backup may still be from before the record.
    let mut attempts = 0;
    until(|| {
        attempts += 1;
        let restore = format!("backup restore {archive} --topics t --rename t=r{attempts}");
        run(&restore).status.success() && ottla(&format!("consume r{attempts} -e -f %v")) == "cold"
    });
    ottla(&format!("backup verify {archive}"));
    let said = String::from_utf8(run("backup list").stderr).unwrap();
    assert!(said.contains("archive is a bucket"), "{said}");
}

#[test]
fn a_tier_and_its_backups_work_in_azurite() {
    require!(AZURITE, PYTHON3);
    tiers_backs_up_and_restores(&Cloud::azure().unwrap());
}

#[test]
fn a_tier_and_its_backups_work_in_the_mock_of_google() {
    require!(PYTHON3);
    tiers_backs_up_and_restores(&Cloud::google().unwrap());
}
