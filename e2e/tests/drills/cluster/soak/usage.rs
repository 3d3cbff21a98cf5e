//! What Druid's processes use, how many objects the Etcd has, and whether that grows.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use e2e::{TestNamespace, audit};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt as _, api::ListParams};
use testkit::machine::execute;
use tokio::{sync::SetOnce, time::timeout};

const INTERVAL: Duration = Duration::from_secs(20);
const SAMPLES_PER_LINE: usize = 15;

/// Events are missing: Kubernetes deletes them after an hour.
const KINDS: &str = "pods,jobs,secrets,configmaps,leases,services,persistentvolumeclaims,controllerrevisions,\
                     serviceaccounts,roles,rolebindings,networkpolicies,etcdmembers,etcdopstasks";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    /// Resident, without the pages of files, which the kernel drops and reads as it likes.
    MemoryKiB,
    Descriptors,
    Threads,
    /// Without the buckets of histograms, which would make the first use of one look like a leak.
    Series,
    Objects,
}

impl Measure {
    /// What heaps and pools vary by, and the series of errors that are seen for the first time.
    fn slack(self) -> usize {
        match self {
            Self::MemoryKiB => 1024,
            Self::Descriptors | Self::Threads | Self::Objects => 3,
            Self::Series => 10,
        }
    }
}

/// The samples of a process, or of the namespace.
#[derive(Default)]
struct History {
    pids: BTreeSet<u32>,
    samples: BTreeMap<Measure, Vec<usize>>,
}

impl History {
    fn push(&mut self, measure: Measure, value: usize) {
        self.samples.entry(measure).or_default().push(value);
    }
}

#[derive(Default)]
pub(super) struct Usage(BTreeMap<String, History>);

impl Usage {
    /// Takes samples until the soak is over.
    pub(super) async fn record(ns: &TestNamespace, begun: Instant, over: &SetOnce<()>) -> Self {
        let (mut usage, mut count) = (Self::default(), 0_usize);
        while timeout(INTERVAL, over.wait()).await.is_err() {
            if let Err(error) = usage.sample(ns).await {
                println!("no sample: {error:#}");
            }
            if count.is_multiple_of(SAMPLES_PER_LINE) {
                println!("minute {}: {:?}", begun.elapsed().as_secs() / 60, usage.newest());
            }
            count += 1;
        }
        usage
    }

    fn newest(&self) -> BTreeMap<&String, Vec<&usize>> {
        let histories = self.0.iter();
        histories
            .map(|(name, history)| {
                (
                    name,
                    history.samples.values().filter_map(|all| all.last()).collect(),
                )
            })
            .collect()
    }

    async fn sample(&mut self, ns: &TestNamespace) -> Result<()> {
        let system = TestNamespace {
            name: audit::NAMESPACE.to_owned(),
            ..ns.clone()
        };
        // A process that is down or cut off has no sample. `report` finds one that has too few.
        for pod in system.api::<Pod>().list(&ListParams::default()).await? {
            let container = &pod.spec.as_ref().context("a spec")?.containers[0].name;
            let _ = self.sample_process(&system, &pod, container, Some(8080)).await;
        }
        for pod in ns.pods("t1").await? {
            let _ = self.sample_process(ns, &pod, "etcd-steward", Some(8081)).await;
            let _ = self.sample_process(ns, &pod, "etcd", None).await;
        }
        let objects = execute("kubectl", &["get", KINDS, "-n", &ns.name, "-o", "name"]).await?;
        let history = self.0.entry("namespace".to_owned()).or_default();
        history.push(Measure::Objects, objects.lines().count());
        Ok(())
    }

    async fn sample_process(
        &mut self,
        ns: &TestNamespace,
        pod: &Pod,
        container: &str,
        metrics_port: Option<u16>,
    ) -> Result<()> {
        let history = self
            .0
            .entry(format!("{}/{container}", pod.name_any()))
            .or_default();
        let pid = ns.main_process(&pod.name_any(), container).await?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        history.pids.insert(pid);
        for (measure, field) in [(Measure::MemoryKiB, "RssAnon:"), (Measure::Threads, "Threads:")] {
            let value = status.lines().find_map(|line| line.strip_prefix(field));
            history.push(
                measure,
                value.context(field)?.trim().trim_end_matches(" kB").parse()?,
            );
        }
        history.push(
            Measure::Descriptors,
            fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        );
        if let Some(port) = metrics_port {
            let address = e2e::client::pod_address(pod);
            let url = format!("http://{}:{port}/metrics", address.context("an address")?);
            let metrics = execute("curl", &["-fsS", "--noproxy", "*", "--max-time", "3", &url]).await?;
            let series = metrics
                .lines()
                .filter(|line| !line.starts_with('#') && !line.contains("_bucket{"));
            history.push(Measure::Series, series.count());
        }
        Ok(())
    }

    /// Prints the first and last figures, and returns what has grown, or can't be judged. The victim's pod is only printed.
    pub(super) fn report(&self, victim: &str) -> Vec<String> {
        let mut failures = Vec::new();
        for (name, history) in &self.0 {
            let (mut figures, mut found) = (Vec::new(), Vec::new());
            for (measure, samples) in &history.samples {
                let Some(trend) = Trend::of(samples) else {
                    found.push(format!("{name} has too few samples of {measure:?}"));
                    continue;
                };
                figures.push(format!("{measure:?} {} → {}", trend.first, trend.last));
                if trend.rises(*measure) {
                    found.push(format!("{measure:?} of {name} has grown: {samples:?}"));
                }
            }
            if history.samples.is_empty() || history.pids.len() > 1 {
                found.push(format!(
                    "{name} didn't run all the time: its processes were {:?}",
                    history.pids
                ));
            }
            println!("{name}: {}", figures.join(", "));
            if !name.starts_with(victim) {
                failures.append(&mut found);
            }
        }
        failures
    }
}

#[derive(Debug, Clone, Copy)]
struct Trend {
    /// The median of the second quarter. The first is the warm-up, and a median ignores work in progress.
    first: usize,
    /// The median of the last quarter.
    last: usize,
    /// The 90th percentile of the first half. A steward needs more while it owns the backups, which may be so for most of one
    /// quarter and little of another.
    at_work: usize,
}

impl Trend {
    fn of(samples: &[usize]) -> Option<Self> {
        let percentile = |samples: &[usize], percent: usize| {
            let mut sorted = samples.to_vec();
            sorted.sort_unstable();
            sorted.get(sorted.len() * percent / 100).copied()
        };
        let quarter = samples.len() / 4;
        Some(Self {
            first: percentile(&samples[quarter..2 * quarter], 50)?,
            last: percentile(&samples[samples.len() - quarter..], 50)?,
            at_work: percentile(&samples[..2 * quarter], 90)?,
        })
    }

    fn rises(self, measure: Measure) -> bool {
        self.last > self.at_work + measure.slack().max(self.at_work / 10)
    }
}

#[test]
fn a_leak_is_growth_and_neither_a_warm_up_nor_a_peak_nor_more_work_is() {
    let rises = |samples: &[usize]| Trend::of(samples).unwrap().rises(Measure::Descriptors);
    assert!(rises(&[20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31]));
    assert!(!rises(&[5, 10, 15, 20, 20, 21, 20, 20, 21, 20, 21, 90]));
    assert!(!rises(&[20, 20, 20, 30, 20, 20, 30, 20, 20, 30, 20, 30]));
}
