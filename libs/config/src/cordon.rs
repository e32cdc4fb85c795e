//! Validates `cordoned.log.dirs` (KIP-1066). The log directory code enforces the setting.

use std::path::PathBuf;

pub const KEY: &str = "cordoned.log.dirs";
/// The wildcard for all log directories.
pub const ALL: &str = "*";

/// Why a value of `cordoned.log.dirs` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CordonError {
    #[error("{KEY} names {0}, which is not in log.dirs")]
    NotALogDir(String),
    #[error("{KEY} must not list directories together with {ALL}")]
    AllAndMore,
}

/// As in Kafka, each directory must be spelled exactly as in `log.dirs`. Duplicates are allowed.
pub fn check(cordoned: &[String], log_dirs: &[PathBuf]) -> Result<(), CordonError> {
    if cordoned.iter().any(|dir| dir == ALL) {
        return match cordoned.len() {
            1 => Ok(()),
            _ => Err(CordonError::AllAndMore),
        };
    }
    // Compare strings, not paths: `Path` equality ignores an extra slash, but the later lookup of
    // the directory does not.
    let known = |dir: &&String| {
        log_dirs
            .iter()
            .any(|known| known.as_os_str() == dir.as_str())
    };
    match cordoned.iter().find(|dir| !known(dir)) {
        Some(unknown) => Err(CordonError::NotALogDir(unknown.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_log_directories_are_cordoned_or_all_of_them() {
        let dirs = [PathBuf::from("/a"), PathBuf::from("/b")];
        let checked = |list: &[&str]| {
            let list: Vec<String> = list.iter().map(|dir| (*dir).to_owned()).collect();
            check(&list, &dirs)
        };
        for fine in [&[][..], &["/a"], &["/b", "/a", "/b"], &["*"]] {
            assert_eq!(checked(fine), Ok(()), "{fine:?}");
        }
        for (list, why) in [
            (&["/c"][..], CordonError::NotALogDir("/c".to_owned())),
            (&["/a", "b"], CordonError::NotALogDir("b".to_owned())),
            (&["/a/"], CordonError::NotALogDir("/a/".to_owned())),
            (&["/a", "*"], CordonError::AllAndMore),
            (&["*", "*"], CordonError::AllAndMore),
        ] {
            assert_eq!(checked(list), Err(why), "{list:?}");
        }
    }
}
