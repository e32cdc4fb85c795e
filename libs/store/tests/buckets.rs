//! The buckets of Azure, on Azurite, and those of Google and S3, on a mock.

use std::process::Command;

use ottla_platform::block_on;
use ottla_store::{Store, StoreErrorKind};
use ottla_testkit::clouds::Cloud;
use ottla_testkit::require;

fn open(url: &str, cloud: &Cloud) -> Store {
    Store::open(url, std::slice::from_ref(&cloud.secret)).unwrap()
}

/// Opens Google's mock with the client for S3.
fn open_s3(mock: &Cloud, options: &str) -> Result<Store, StoreErrorKind> {
    let url = mock.url.replace("gs://", "s3://") + options;
    let keys = ["access_key_id", "secret_access_key"].map(|name| (name.into(), "test-key".into()));
    Store::open(&url, &keys).map_err(|error| error.kind)
}

fn keeps_the_contract(cloud: &Cloud) {
    let store = open(&cloud.url, cloud);
    assert!(store.list("", None).unwrap().is_empty());
    assert_eq!(store.create("f/1", vec!["first".into()]), Ok(true));
    assert_eq!(store.create("f/1", vec!["second".into()]), Ok(false));
    assert_eq!(store.get("f/1", u64::MAX).unwrap().unwrap(), "first");
    store.put("f/1", vec!["012".into(), "345".into()]).unwrap();
    for (range, expected) in [(2..4, "23"), (4..9, "45"), (7..9, "")] {
        assert_eq!(store.get_range("f/1", range).unwrap().unwrap(), expected);
    }
    for path in ["f/2", "f/3", "f/4", "f/5", "g/h/1"] {
        store.put(path, Vec::new()).unwrap();
    }
    assert_eq!(store.get("f/2", 9).unwrap().unwrap(), "");
    assert_eq!(store.get("f/missing", 9), Ok(None));
    assert_eq!(store.list("", None).unwrap(), ["f", "g"]);
    let page = block_on(store.start_list("f", Some("3"), 1), None).unwrap();
    assert_eq!(page.unwrap(), ["4"]);
    store.delete("f/1").unwrap();
    store.delete("f/1").unwrap();
    assert_eq!(store.list("f", None).unwrap(), ["2", "3", "4", "5"]);

    // A bucket that does not exist must not look like one without the object.
    let missing = open(&cloud.url.replace("://backups", "://other"), cloud);
    let error = missing.get("f/2", 9).unwrap_err();
    assert!(error.hint.unwrap().contains("create the bucket"));
    let wrong = [(cloud.secret.0.clone(), "d3Jvbmc=".to_owned())];
    let stranger = Store::open(&cloud.url, &wrong).unwrap();
    let error = stranger.get("f/2", 9).unwrap_err();
    assert_eq!(error.kind, StoreErrorKind::Denied, "{error}");
}

#[test]
fn azurite_keeps_the_contract() {
    require!(AZURITE, PYTHON3);
    keeps_the_contract(&Cloud::azure().unwrap());
}

#[test]
fn the_mock_of_google_keeps_the_contract() {
    require!(PYTHON3);
    keeps_the_contract(&Cloud::google().unwrap());
}

#[test]
fn an_error_is_classified_by_the_code_of_the_store_before_its_status() {
    require!(PYTHON3);
    let mock = Cloud::google().unwrap();
    let store = open_s3(&mock, "&retries=1").unwrap();
    for (answer, kind, hint) in [
        ("403_InvalidObjectState", StoreErrorKind::Refused, "class"),
        ("409_BlobArchived", StoreErrorKind::Refused, "class"),
        ("403_RequestTimeTooSkewed", StoreErrorKind::Refused, "clock"),
        ("403_AccessDenied", StoreErrorKind::Denied, ""),
        ("400_ExpiredToken", StoreErrorKind::Denied, ""),
        ("400_RequestTimeout", StoreErrorKind::TimedOut, ""),
        ("503_SlowDown", StoreErrorKind::Unavailable, ""),
    ] {
        let error = store.get(&format!("fail_{answer}_9"), 1).unwrap_err();
        assert_eq!(error.kind, kind, "{error}");
        assert!(error.hint.unwrap_or_default().contains(hint), "{answer}");
    }
    assert_eq!(store.delete("missing"), Ok(()));
    assert!(store.delete("fail_404_NoSuchBucket_9").is_err());
}

#[test]
fn a_write_is_repeated_if_the_code_says_so_and_a_conflict_is_no_existing_object() {
    require!(PYTHON3);
    let mock = Cloud::google().unwrap();
    let store = open_s3(&mock, "&retries=2").unwrap();
    // object_store repeats a conflict too, within each of our attempts.
    for (answer, attempts) in [
        ("400_RequestTimeout", 3),
        ("409_ConditionalRequestConflict", 9),
    ] {
        let create = |failures: u32| store.create(&format!("fail_{answer}_{failures}"), Vec::new());
        assert_eq!(create(attempts - 1), Ok(true));
        assert!(create(attempts).is_err());
    }
}

#[test]
fn a_range_is_cut_from_the_whole_object_if_the_store_sends_that() {
    require!(PYTHON3);
    let mock = Cloud::google().unwrap();
    let store = open_s3(&mock, "").unwrap();
    store.put("oss/1", vec!["012345".into()]).unwrap();
    let whole = (0..u64::MAX, "012345");
    for (range, expected) in [whole.clone(), (2..4, "23"), (4..9, "45"), (7..9, ""), whole] {
        assert_eq!(store.get_range("oss/1", range).unwrap().unwrap(), expected);
    }
    assert_eq!(store.get("oss/missing", u64::MAX), Ok(None));
}

#[test]
fn a_write_can_be_repeated_in_a_bucket_that_replaces_no_object() {
    require!(PYTHON3);
    let mock = Cloud::google().unwrap();
    let store = open(&mock.url, &mock);
    assert_eq!(store.replace("once/1", vec!["ab".into()]), Ok(true));
    assert_eq!(store.put("once/1", vec!["a".into(), "b".into()]), Ok(()));
    for other in ["a", "ac", "abc"] {
        assert!(store.put("once/1", vec![other.into()]).is_err());
        assert_eq!(store.replace("once/1", vec![other.into()]), Ok(false));
    }
    assert!(
        store
            .replace("fail_403_AccessDenied_1", Vec::new())
            .is_err()
    );
}

#[test]
fn a_kms_key_is_named_in_writes_or_refused() {
    require!(PYTHON3);
    let mock = Cloud::google().unwrap();
    for (options, expected) in [
        ("", "aws:kms mine"),
        ("&server_side_encryption=aws:kms:dsse", "aws:kms:dsse mine"),
    ] {
        let store = open_s3(&mock, &format!("&sse_kms_key_id=mine{options}")).unwrap();
        store.put("object", Vec::new()).unwrap();
        assert_eq!(store.get("encryption", 99).unwrap().unwrap(), expected);
    }
    let refused = open_s3(&mock, "&sse_kms_key_id=mine&server_side_encryption=AES256");
    assert_eq!(refused.err(), Some(StoreErrorKind::InvalidUrl));
}

/// Opening a store sends no request, so this test contacts no service even if it fails.
#[test]
fn no_client_is_built_without_credentials() {
    if std::env::var_os("OTTLA_CHILD").is_none() {
        // The identity for Azure is incomplete.
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("no_client_is_built_without_credentials")
            .env_clear()
            .envs([("OTTLA_CHILD", "1"), ("AZURE_CLIENT_ID", "client")])
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("ok. 1 passed"), "{said}");
        return;
    }
    for (url, kind) in [
        ("s3://b", StoreErrorKind::Denied),
        ("gs://b", StoreErrorKind::Denied),
        ("az://b?account=a", StoreErrorKind::Denied),
        ("az://b", StoreErrorKind::InvalidUrl),
        ("az://b?account=a/b", StoreErrorKind::InvalidUrl),
        ("az://b?account=a&sas_token=x", StoreErrorKind::InvalidUrl),
        ("gs://b?access_token=x", StoreErrorKind::InvalidUrl),
        ("gs://b?region=x", StoreErrorKind::InvalidUrl),
    ] {
        let error = Store::open(url, &[]).err();
        assert_eq!(error.map(|error| error.kind), Some(kind), "{url}");
    }
}
