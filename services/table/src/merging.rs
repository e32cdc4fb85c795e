//! Chooses the small files that are merged. Only files of a similar size are merged, so a row is
//! rewritten at most a few times before it is in a large file.

/// The default size at which a new data file is started.
pub(crate) const FILE_BYTES: usize = 64 << 20;
/// The upper limits of the size classes. Larger files are not merged.
const CLASSES: [u64; 4] = [64 << 10, 512 << 10, 4 << 20, 32 << 20];
const CLASS_FILES_MAX: usize = 8;

/// Returns the files to merge into one, or none. `files` has their locations and sizes.
pub(crate) fn choose<'a>(
    files: impl Iterator<Item = (&'a String, u64)>,
    file_bytes: usize,
) -> Vec<String> {
    let mut classes = CLASSES.map(|_| Vec::new());
    for (location, size_bytes) in files.filter(|(_, size)| *size < file_bytes as u64 / 2) {
        if let Some(class) = CLASSES.iter().position(|limit| size_bytes < *limit) {
            classes[class].push((location, size_bytes));
        }
    }
    // A smaller class may be full at every commit, and must not keep a larger one waiting.
    let full = classes.into_iter().rfind(|it| it.len() >= CLASS_FILES_MAX);
    let mut total_bytes = 0;
    let chosen = full.into_iter().flatten().take_while(|(_, size_bytes)| {
        let is_below_file_size = total_bytes < file_bytes as u64;
        total_bytes += size_bytes;
        is_below_file_size
    });
    chosen.map(|(location, _)| location.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn with_a_smaller_file_size_less_is_merged_and_full_files_are_left_alone() {
        let names = Vec::from_iter((0..20).map(|number| number.to_string()));
        let chosen = |size: u64| choose(names.iter().map(|name| (name, size)), 4 << 20).len();
        assert_eq!([chosen(1 << 20), chosen(3 << 20)], [4, 0]);
    }

    #[test]
    fn small_files_stay_few_and_their_bytes_are_rewritten_only_a_few_times() {
        let mut files = BTreeMap::new();
        let mut rewritten_bytes = 0;
        for commit in 0..10_000 {
            files.insert(format!("{commit:05}"), 30_000);
            let chosen = choose(files.iter().map(|(name, size)| (name, *size)), FILE_BYTES);
            let merged_bytes: u64 = chosen.iter().filter_map(|name| files.remove(name)).sum();
            files.extend((merged_bytes > 0).then(|| (format!("{commit:05}m"), merged_bytes)));
            rewritten_bytes += merged_bytes;
            assert!(files.values().filter(|size| **size < CLASSES[3]).count() <= 32);
        }
        assert!(rewritten_bytes <= 4 * 10_000 * 30_000, "{rewritten_bytes}");
    }
}
