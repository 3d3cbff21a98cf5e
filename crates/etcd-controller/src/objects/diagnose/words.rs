//! Classifies the messages of the scheduler and of the kubelet, which have no codes. No other module of the controller
//! looks into them. Pure.

use api::v1alpha1::CauseType;
use k8s_openapi::api::core::v1::Pod;

use super::excerpt;
use crate::objects::read::pods::pod_condition;

/// Why the scheduler finds no node for a pod. It lists the first obstacle of each node, and a node with an earlier variant is
/// closer to fitting. An unknown obstacle comes before the taints of a control plane, which would hide it otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Misfit {
    /// A claim is missing, is being deleted, or isn't bound yet.
    AwaitsClaim,
    /// No volume exists that fits a claim, and none can be provisioned.
    NoVolume,
    TooManyPods,
    Resources,
    /// Affinities between pods, or their spread.
    Neighbors,
    Unknown,
    /// The node can't mount the volume.
    VolumeElsewhere,
    /// The node has a taint, or the pod doesn't select it.
    NodeExcluded,
}

const MISFITS: [(Misfit, &[&str]); 7] = [
    (Misfit::AwaitsClaim, &["persistentvolumeclaim", "pvc"]),
    (
        Misfit::NoVolume,
        &["available persistent volumes", "enough free storage"],
    ),
    (Misfit::TooManyPods, &["too many pods"]),
    (Misfit::Resources, &["insufficient "]),
    (Misfit::Neighbors, &["affinity rules", "topology spread"]),
    (
        Misfit::VolumeElsewhere,
        &[
            "volume node affinity",
            "persistentvolume's node affinity",
            "volume zone",
        ],
    ),
    (
        Misfit::NodeExcluded,
        &["pod's node affinity", "untolerated taint"],
    ),
];

/// The failures that the kubelet usually overcomes by trying again: a volume is still attached to the last node, or the kubelet's
/// own cache is behind.
const PASSING_FAILURES: [&str; 4] = [
    "AttachVolume",
    "Multi-Attach",
    "Unable to attach",
    "failed to sync",
];

impl Misfit {
    /// Why the scheduler hasn't placed a pod, with the scheduler's message.
    pub(crate) fn of(pod: &Pod) -> Option<(Self, &str)> {
        let scheduled = pod_condition(pod, "PodScheduled").filter(|scheduled| scheduled.status == "False")?;
        // Further sentences say what the scheduler has tried in vain, such as preemption.
        let words = excerpt(scheduled.message.as_deref()?.split(". ").next()?);
        Some((Self::classify(words), words))
    }

    fn classify(words: &str) -> Self {
        let of_clause = |clause: &str| {
            let found = MISFITS
                .iter()
                .find(|(_, known)| known.iter().any(|known| clause.contains(known)));
            found.map_or(Self::Unknown, |(misfit, _)| *misfit)
        };
        words
            .to_lowercase()
            .split(", ")
            .map(of_clause)
            .min()
            .unwrap_or(Self::Unknown)
    }

    pub(super) fn cause(self) -> Option<CauseType> {
        match self {
            Self::TooManyPods | Self::Resources => Some(CauseType::NoRoom),
            Self::Neighbors | Self::NodeExcluded => Some(CauseType::NoNodeAllowed),
            Self::VolumeElsewhere => Some(CauseType::NoNodeForVolume),
            Self::AwaitsClaim | Self::NoVolume | Self::Unknown => None,
        }
    }
}

/// Whether the kubelet's failure to start a pod usually ends by itself.
pub(super) fn may_pass(words: &str) -> bool {
    PASSING_FAILURES.iter().any(|known| words.contains(known))
}

/// Between its attempts, the kubelet repeats the error of a pull with a prefix. The status must not alternate.
pub(super) fn pull_error(words: &str) -> &str {
    excerpt(words.rsplit("ErrImagePull: ").next().unwrap_or(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_that_is_closest_to_fitting_gives_the_cause() {
        let taint = "1 node(s) had untolerated taint {node-role.kubernetes.io/control-plane: }";
        for (words, expected) in [
            (
                "pod has unbound immediate PersistentVolumeClaims",
                Misfit::AwaitsClaim,
            ),
            (
                "2 node(s) didn't find available persistent volumes to bind",
                Misfit::NoVolume,
            ),
            ("2 node(s) did not have enough free storage", Misfit::NoVolume),
            (
                "1 Insufficient memory, 1 node(s) had volume node affinity conflict",
                Misfit::Resources,
            ),
            ("2 Too many pods", Misfit::TooManyPods),
            (
                "2 node(s) didn't match Pod's node affinity/selector",
                Misfit::NodeExcluded,
            ),
            (
                "2 node(s) didn't match pod anti-affinity rules",
                Misfit::Neighbors,
            ),
            (
                "5 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't match PersistentVolume's node affinity",
                Misfit::VolumeElsewhere,
            ),
            ("1 node(s) were unschedulable", Misfit::Unknown),
        ] {
            assert_eq!(
                Misfit::classify(&format!("0/3 nodes are available: {taint}, {words}")),
                expected,
                "{words}"
            );
        }
        assert_eq!(
            Misfit::classify("0/3 nodes are available: 3 exceed the budget"),
            Misfit::Unknown
        );
    }
}
