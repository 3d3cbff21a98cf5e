//! What etcd's process does, as the kernel shows it in `/proc`. That needs no answer of etcd.

use std::{fs, io, path::PathBuf};

use nix::unistd::Pid;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// A thread runs, or waits for a processor or the disk. Also if the threads can't be read.
    Working,
    /// etcd is defragmenting. It may be idle for long then, because it waits for clients that download a snapshot.
    Defragmenting,
    /// All threads sleep.
    Idle,
    /// A signal or a debugger has stopped all threads.
    Stopped,
}

impl Activity {
    pub(super) fn of(pid: Pid) -> Self {
        match thread_states(pid).map_or(Self::Working, |states| Self::of_threads(&states)) {
            Self::Stopped => Self::Stopped,
            _ if is_defragmenting(pid) => Self::Defragmenting,
            activity => activity,
        }
    }

    /// `states` are the letters of `proc_pid_stat(5)`.
    fn of_threads(states: &[char]) -> Self {
        let all_in = |letters: &str| states.iter().all(|state| letters.contains(*state));
        if states.is_empty() || !all_in("STt") {
            Self::Working
        } else if all_in("Tt") {
            Self::Stopped
        } else {
            Self::Idle
        }
    }
}

fn entries(pid: Pid, folder: &str) -> io::Result<impl Iterator<Item = PathBuf>> {
    let entries = fs::read_dir(format!("/proc/{pid}/{folder}"))?;
    Ok(entries.flatten().map(|entry| entry.path()))
}

fn thread_states(pid: Pid) -> io::Result<Vec<char>> {
    // The state follows the program's name, which may contain anything. A thread may end meanwhile.
    let state = |thread: PathBuf| {
        let stat = fs::read_to_string(thread.join("stat")).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    };
    Ok(entries(pid, "task")?.filter_map(state).collect())
}

/// Whether etcd has the temporary file of a defragmentation open, whoever has requested that. etcd has a metric for it,
/// but `/metrics` doesn't answer while a compaction waits for the defragmentation.
fn is_defragmenting(pid: Pid) -> bool {
    let is_copy = |file: PathBuf| {
        file.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"db.tmp."))
    };
    entries(pid, "fd").is_ok_and(|mut open| open.any(|link| fs::read_link(link).is_ok_and(is_copy)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_thread_that_waits_for_a_processor_or_the_disk_is_work() {
        for (states, expected) in [
            ("SSR", Activity::Working),
            ("SDS", Activity::Working),
            ("TTD", Activity::Working),
            ("", Activity::Working),
            ("SSS", Activity::Idle),
            ("TTT", Activity::Stopped),
            ("ttt", Activity::Stopped),
        ] {
            let letters: Vec<_> = states.chars().collect();
            assert_eq!(Activity::of_threads(&letters), expected, "{states}");
        }
    }

    #[test]
    fn a_process_is_read_from_the_kernel() {
        assert_eq!(Activity::of(Pid::this()), Activity::Working);
        let _copy = tempfile::Builder::new().prefix("db.tmp.").tempfile().unwrap();
        assert_eq!(Activity::of(Pid::this()), Activity::Defragmenting);
    }
}
