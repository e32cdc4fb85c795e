//! The page of background tasks equals the tables. `UPDATE=1` rewrites it.

#[test]
fn the_page_of_tasks_is_current() {
    let root = std::env::var("CARGO_MANIFEST_DIR").unwrap();
    let path = format!("{root}/../docs/contributing/tasks.md");
    let page = ottla_server::tasks::document();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), page);
}
