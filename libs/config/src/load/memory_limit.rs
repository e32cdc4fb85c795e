//! Finds the memory that this process may use: the machine's, or the smallest limit of its cgroup
//! and of the cgroups above it, in version 1 or 2.

use std::path::Path;

/// `memory.high` does not kill a process, but stalls it until it has shrunk.
const V2_FILES: [&str; 2] = ["memory.max", "memory.high"];

/// `read` returns the content of a file, or an empty string if it cannot be read.
pub(super) fn detect(read: impl Fn(&Path) -> String) -> Option<u64> {
    let number_after = |path: &Path, label: &str| {
        let text = read(path);
        let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    let machine_kib = number_after(Path::new("/proc/meminfo"), "MemTotal:");
    let mut limits = Vec::from_iter(machine_kib.map(|kib| kib.saturating_mul(1024)));
    let memberships = read(Path::new("/proc/self/cgroup"));
    let mounts = read(Path::new("/proc/self/mountinfo"));
    for mount in mounts.lines().filter_map(Mount::parse) {
        let Some(own) = mount.own_cgroup(&memberships) else {
            continue;
        };
        // A container often has only its own cgroup mounted, whatever its path on the host.
        let below = Path::new(own).strip_prefix(mount.root);
        for cgroup in below.unwrap_or_else(|_| Path::new("")).ancestors() {
            let folder = Path::new(mount.point).join(cgroup);
            let limit = |file: &str, label: &str| number_after(&folder.join(file), label);
            if mount.is_v2 {
                limits.extend(V2_FILES.iter().filter_map(|file| limit(file, "")));
            } else {
                limits.extend(limit("memory.limit_in_bytes", ""));
                // This includes the cgroups above the mounted one.
                limits.extend(limit("memory.stat", "hierarchical_memory_limit "));
            }
        }
    }
    limits.into_iter().min()
}

/// A mounted cgroup hierarchy that may have the memory controller.
struct Mount<'a> {
    /// The cgroup that is visible at `point`.
    root: &'a str,
    point: &'a str,
    is_v2: bool,
}

impl<'a> Mount<'a> {
    /// Parses a line of `/proc/self/mountinfo`.
    fn parse(line: &'a str) -> Option<Mount<'a>> {
        let (place, file_system) = line.split_once(" - ")?;
        let mut file_system = file_system.split(' ');
        let is_v2 = match (file_system.next()?, file_system.next_back()?) {
            ("cgroup2", _) => true,
            ("cgroup", options) if has_memory(options) => false,
            _ => return None,
        };
        let mut place = place.split(' ').skip(3);
        let root = place.next()?;
        let point = place.next()?;
        Some(Mount { root, point, is_v2 })
    }

    /// Finds the process's cgroup of this hierarchy in the content of `/proc/self/cgroup`.
    fn own_cgroup<'b>(&self, memberships: &'b str) -> Option<&'b str> {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_this = match self.is_v2 {
                true => controllers.is_empty(),
                false => has_memory(controllers),
            };
            is_this.then_some(path)
        })
    }
}

fn has_memory(list: &str) -> bool {
    list.split(',').any(|item| item == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(mounts: &str, memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        let system = [
            ("/proc/meminfo", "MemTotal:  8000 kB\nMemFree:  5 kB\n"),
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", memberships),
        ];
        detect(|path| {
            let mut all = system.iter().chain(files);
            let found = all.find(|(name, _)| Path::new(name) == path);
            found.map_or("", |(_, text)| text).to_owned()
        })
    }

    #[test]
    fn the_smallest_limit_above_the_process_counts_in_version_2() {
        let unlimited = ("/cg/pods/a/memory.max", "max\n");
        let of = |file| limit(V2, "0::/pods/a\n", &[unlimited, file]);
        assert_eq!(of(("/cg/pods/memory.max", "4096\n")), Some(4_096));
        assert_eq!(of(("/cg/pods/a/memory.high", "2048\n")), Some(2_048));
        assert_eq!(of(("/cg/memory.max", "1024\n")), Some(1_024));
        assert_eq!(of(("/cg/pods/b/memory.max", "1\n")), Some(8_192_000));
        let container = [("/cg/memory.max", "4096\n")];
        assert_eq!(limit(V2, "0::/\n", &container), Some(4_096));
        assert_eq!(detect(|_| String::new()), None);
    }

    #[test]
    fn the_smallest_limit_above_the_process_counts_in_version_1() {
        let of = |root: &str, file| {
            let mounts = format!("{V2}\n40 36 0:36 {root} /m rw - cgroup cgroup rw,memory");
            limit(&mounts, "5:cpu:/other\n4:memory:/pods/a\n0::/\n", &[file])
        };
        assert_eq!(of("/", ("/m/pods/memory.limit_in_bytes", "7\n")), Some(7));
        assert_eq!(of("/pods/a", ("/m/memory.limit_in_bytes", "8\n")), Some(8));
        let hidden_parent = ("/m/memory.stat", "cache 1\nhierarchical_memory_limit 9\n");
        assert_eq!(of("/pods/a", hidden_parent), Some(9));
        let unlimited = ("/m/pods/a/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(of("/", unlimited), Some(8_192_000));
    }
}
