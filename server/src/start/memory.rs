//! Determines how much memory is available to this process and its page cache.

use std::fs::read_to_string;

/// Returns the smaller of the machine's memory and the process's cgroup limit, or 0 if it is
/// unknown.
pub(super) fn limit_bytes() -> u64 {
    let read = |path: &str| read_to_string(path).unwrap_or_default();
    let groups = read("/proc/self/cgroup");
    let own = groups.lines().find_map(|line| line.strip_prefix("0::"));
    let limits = [
        format!("/sys/fs/cgroup{}/memory.max", own.unwrap_or_default()),
        "/sys/fs/cgroup/memory/memory.limit_in_bytes".to_owned(),
    ];
    least(&read("/proc/meminfo"), &limits.map(|path| read(&path)))
}

fn least(meminfo: &str, limits: &[String]) -> u64 {
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    let limits = limits.iter().filter_map(|text| text.trim().parse().ok());
    limits.fold(kib.unwrap_or(0).saturating_mul(1024), u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_container_counts_where_it_has_one() {
        let meminfo = "MemTotal:       8000 kB\nMemFree:  5 kB\n";
        let limits = |texts: [&str; 2]| texts.map(str::to_owned);
        assert_eq!(least(meminfo, &limits(["max\n", ""])), 8_192_000);
        assert_eq!(least(meminfo, &limits(["", "4096\n"])), 4_096);
        assert_eq!(least("", &limits(["", ""])), 0);
        assert!(limit_bytes() > 64 << 20);
    }
}
