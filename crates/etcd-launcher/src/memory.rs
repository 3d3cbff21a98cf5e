//! Whether the kernel has killed etcd for lack of memory. The kubelet only reports that if the container ends too, and under
//! cgroup v1 the launcher survives.

use std::fs;

/// The files with the counter `oom_kill` of this container's cgroup, in version 2 and in version 1.
const COUNTERS: [&str; 2] = [
    "/sys/fs/cgroup/memory.events",
    "/sys/fs/cgroup/memory/memory.oom_control",
];

/// How many processes of this container the kernel has killed for lack of memory. `None` if that isn't known.
pub(crate) fn oom_kills() -> Option<u64> {
    COUNTERS
        .iter()
        .find_map(|file| parse(&fs::read_to_string(file).ok()?))
}

fn parse(counters: &str) -> Option<u64> {
    counters
        .lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_counter_of_both_versions() {
        assert_eq!(
            parse("low 0\nhigh 0\nmax 9\noom 3\noom_kill 2\noom_group_kill 0\n"),
            Some(2)
        );
        assert_eq!(parse("oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"), Some(1));
    }
}
