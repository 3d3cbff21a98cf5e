//! The standard metrics of a process, which Go's client library gives etcd-backup-restore. They are read at each scrape.

use std::{fmt, fs};

use jiff::Timestamp;
use nix::sys::{
    resource::{Resource, UsageWho, getrlimit, getrusage},
    time::TimeValLike as _,
};
use process_basics::metrics::families::signed;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

#[derive(Debug)]
pub(super) struct Process {
    pub(super) started: Timestamp,
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
            let used = jiff::SignedDuration::from_micros(
                (usage.user_time() + usage.system_time()).num_microseconds(),
            );
            let help = "Processor time of the steward";
            let encoder =
                encoder.encode_descriptor("process_cpu_seconds", help, None, MetricType::Counter)?;
            ConstCounter::new(used.as_secs_f64()).encode(encoder)?;
        }
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let open_files = fs::read_dir("/proc/self/fd")
            .ok()
            .map(|files| signed(files.count()));
        let max_files = getrlimit(Resource::RLIMIT_NOFILE)
            .ok()
            .map(|(soft, _)| signed(soft));
        for (name, help, value) in [
            (
                "process_resident_memory_bytes",
                "Resident memory of the steward",
                bytes(&status, "VmRSS:"),
            ),
            (
                "process_virtual_memory_bytes",
                "Virtual memory of the steward",
                bytes(&status, "VmSize:"),
            ),
            (
                "process_open_fds",
                "Open file descriptors of the steward",
                open_files,
            ),
            ("process_max_fds", "The limit of open file descriptors", max_files),
            (
                "process_start_time_seconds",
                "The start time of the steward, as a Unix time",
                Some(self.started.as_second()),
            ),
        ] {
            if let Some(value) = value {
                ConstGauge::new(value).encode(encoder.encode_descriptor(
                    name,
                    help,
                    None,
                    MetricType::Gauge,
                )?)?;
            }
        }
        Ok(())
    }
}

/// Reads a line such as `VmRSS:  1234 kB`.
fn bytes(status: &str, field: &str) -> Option<i64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kibibytes: i64 = value.strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}
