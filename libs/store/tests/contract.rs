//! What the users of a store rely on. Each test runs on a directory and on the fake.

use std::ops::Range;

use ottla_platform::block_on;
use ottla_store::fake::Fake;
use ottla_store::{Marker, MarkerKind, Store, StoreErrorKind, Threads};

fn on_each_store(test: impl Fn(&Store)) {
    let folder = tempfile::tempdir().unwrap();
    let directory = Store::open(folder.path().join("new").to_str().unwrap(), &[]).unwrap();
    for store in [directory, Fake::immediate("/fake").store("test")] {
        println!("the test runs on {}", store.url());
        store.prepare().unwrap();
        test(&store);
    }
}

fn write(store: &Store, paths: &[&str]) {
    for path in paths {
        store.put(path, vec!["x".into()]).unwrap();
    }
}

#[test]
fn a_read_returns_as_much_of_its_range_as_the_object_has() {
    on_each_store(|store| {
        store.put("f/a", vec!["012".into(), "345".into()]).unwrap();
        for store in [store.clone(), store.reusing_memory()] {
            let read = |range: Range<u64>| store.get_range("f/a", range).unwrap().unwrap();
            let earlier = read(0..u64::MAX);
            assert_eq!(read(2..4), "23");
            assert_eq!(read(4..9), "45");
            assert_eq!(read(7..9), "");
            assert_eq!(earlier, "012345");
        }
    });
}

#[test]
fn an_empty_object_exists_and_a_folder_is_no_object() {
    on_each_store(|store| {
        store.put("f/empty", Vec::new()).unwrap();
        assert_eq!(store.get("f/empty", 1).unwrap().unwrap(), "");
        assert_eq!(store.get("f/missing", 1), Ok(None));
        assert_eq!(store.get("f", 1), Ok(None));
    });
}

#[test]
fn put_replaces_an_object_and_create_does_not() {
    on_each_store(|store| {
        assert_eq!(store.create("f/a", vec!["first".into()]), Ok(true));
        assert_eq!(store.create("f/a", vec!["second".into()]), Ok(false));
        assert_eq!(store.get("f/a", 9).unwrap().unwrap(), "first");
        store.put("f/a", vec!["new".into()]).unwrap();
        assert_eq!(store.get("f/a", 9).unwrap().unwrap(), "new");
    });
}

#[test]
fn exactly_one_of_several_concurrent_creations_succeeds() {
    on_each_store(|store| {
        let winners = ottla_platform::scope(|scope| {
            let create = |text: &'static str| {
                let is_new = store.create("f/a", vec![text.into()]).unwrap();
                is_new.then_some(text)
            };
            let threads = ["a", "b", "c", "d"].map(|text| scope.spawn(move || create(text)));
            Vec::from_iter(threads.into_iter().filter_map(|thread| thread.join()))
        });
        assert_eq!(winners.len(), 1);
        assert_eq!(store.get("f/a", 9).unwrap().unwrap(), winners[0]);
    });
}

#[test]
fn a_listing_has_the_sorted_names_in_one_folder() {
    on_each_store(|store| {
        assert!(store.list("", None).unwrap().is_empty());
        write(store, &["f/b/2", "f/c", "f/a", "f/b/1", "f-g/d", "top"]);
        assert_eq!(store.list("", None).unwrap(), ["f", "f-g", "top"]);
        assert_eq!(store.list("f", None).unwrap(), ["a", "b", "c"]);
        assert!(store.list("missing", None).unwrap().is_empty());
    });
}

#[test]
fn a_page_has_the_first_names_after_its_cursor() {
    on_each_store(|store| {
        write(store, &["f/04", "f/01", "f/03", "f/02"]);
        let page = |after| block_on(store.start_list("f", Some(after), 2), None).unwrap();
        assert_eq!(page("").unwrap(), ["01", "02"]);
        assert_eq!(page("01").unwrap(), ["02", "03"]);
        assert!(page("04").unwrap().is_empty());
        assert_eq!(store.list("f", Some("02")).unwrap(), ["03", "04"]);
    });
}

#[test]
fn a_deletion_can_be_repeated_and_leaves_no_empty_folder_below_the_top() {
    on_each_store(|store| {
        write(store, &["f/a/1", "f/b/1"]);
        store.delete("f/a/1").unwrap();
        store.delete("f/a/1").unwrap();
        assert_eq!(store.get("f/a/1", 1), Ok(None));
        assert_eq!(store.list("f", None).unwrap(), ["b"]);
    });
}

#[test]
fn a_marker_is_found_only_where_it_was_created() {
    on_each_store(|store| {
        let cases = [
            (Marker::archive("7"), MarkerKind::Archive, "keeper/mark-7"),
            (Marker::tables("7"), MarkerKind::Tables, ".ottla/7"),
        ];
        for (marker, kind, path) in cases {
            let error = marker.check(store).unwrap_err();
            assert_eq!(error.kind, StoreErrorKind::MarkerMissing(kind));
            assert!(error.to_string().contains(path), "{error}");
            let names_repair = error.hint.is_some_and(|it| it.contains("backup repair"));
            assert_eq!(names_repair, kind == MarkerKind::Archive);
            marker.create(store).unwrap();
            assert_eq!(store.get(path, 9).unwrap().unwrap(), "7");
            assert_eq!(block_on(marker.start_check(store), None), Some(Ok(())));
        }
        assert!(Marker::archive("8").check(store).is_err());
    });
}

#[test]
fn a_cancelled_session_sends_nothing_and_the_others_go_on() {
    on_each_store(|store| {
        let session = store.session("test", Threads::default());
        session.cancel();
        let error = session.reusing_memory().put("a", Vec::new()).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::Cancelled);
        write(store, &["b"]);
        assert_eq!(store.list("", None).unwrap(), ["b"]);
    });
}

#[test]
fn a_job_can_make_calls_in_a_session_with_a_single_thread_for_each_kind() {
    on_each_store(|store| {
        let threads = Threads {
            reads: 1,
            writes: 1,
        };
        let names = store.session("test", threads).start_job(|store| {
            store.put("f/a", Vec::new())?;
            store.list("f", None)
        });
        assert_eq!(block_on(names, None).unwrap().unwrap(), ["a"]);
    });
}

#[test]
fn a_write_does_not_recreate_a_directory_that_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("gone");
    let store = Store::open(root.to_str().unwrap(), &[]).unwrap();
    let error = store.put("f/a", Vec::new()).unwrap_err();
    assert_eq!(error.kind, StoreErrorKind::Io);
    assert!(!root.exists());
}
