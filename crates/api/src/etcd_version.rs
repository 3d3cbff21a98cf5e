//! Versions of etcd: those that images have in their tags, and those that members report.

use std::{fmt, ops::RangeInclusive, sync::Arc};

use kube::ResourceExt as _;

use crate::{
    image::repository_and_tag,
    v1alpha1::{Etcd, EtcdMember, EtcdMemberStatus},
};

/// The minor versions that Druid's tests run with. docs/reference/versions.md lists them.
pub const TESTED_RELEASES: RangeInclusive<EtcdVersion> = EtcdVersion {
    major: 3,
    minor: 5,
    patch: None,
}..=EtcdVersion {
    major: 3,
    minor: 7,
    patch: None,
};

/// Major, minor and patch version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdVersion {
    pub major: u32,
    pub minor: u32,
    /// `None` for a tag like `3.6`.
    pub patch: Option<u32>,
}

impl EtcdVersion {
    /// Parses the beginning of texts like `3.6.16`, `v3.6.6-0` and `3.6`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (numbers, rest) = text.split_at(end.unwrap_or(text.len()));
        if rest.starts_with(|c: char| !matches!(c, '-' | '+' | '_')) {
            return None;
        }
        let mut numbers = numbers.split('.').map(|number| number.parse().ok());
        Some(Self {
            major: numbers.next()??,
            minor: numbers.next()??,
            patch: numbers.next().flatten(),
        })
    }

    /// The version in the tag of an image. `None` if the image has no tag, or one that isn't a version of etcd 3:
    /// images of other makers may have their own versions.
    pub fn of_image(image: &str) -> Option<Self> {
        let (_, tag) = repository_and_tag(image)?;
        Self::parse(tag).filter(|version| version.major == 3)
    }

    /// The lowest version that the members run.
    pub fn running(etcd: &Etcd) -> Option<Self> {
        Self::parse(etcd.status.as_ref()?.version.as_deref()?)
    }

    /// The minor version, such as 3.6 for 3.6.16.
    pub fn release(self) -> Self {
        Self { patch: None, ..self }
    }

    /// Whether its minor version is one of the [`TESTED_RELEASES`].
    pub fn is_tested(self) -> bool {
        TESTED_RELEASES.contains(&self.release())
    }

    /// The minor version after this one.
    pub fn next_release(self) -> Self {
        Self {
            minor: self.minor + 1,
            ..self.release()
        }
    }

    /// Whether this is the version that a tag names, which may be without a patch version.
    fn matches_tag(self, tag: Self) -> bool {
        self == tag || self.release() == tag
    }
}

/// What the members of a cluster have last reported about their versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVersions {
    /// The lowest version that a member runs.
    pub lowest: EtcdVersion,
    /// The name of the member with the lowest version.
    pub lowest_member: String,
    pub highest: EtcdVersion,
    /// The lowest storage version of a member's data. etcd reports it from 3.6 on.
    pub oldest_data: Option<EtcdVersion>,
    /// The version that etcd's downgrade is enabled for.
    pub downgrade_target: Option<EtcdVersion>,
}

impl MemberVersions {
    /// Collects the versions, also of members that don't serve: they will start with their data. `None` if no
    /// member has run.
    pub fn of(members: &[Arc<EtcdMember>]) -> Option<Self> {
        let reported = |version: fn(&EtcdMemberStatus) -> &Option<String>| {
            members.iter().filter_map(move |member| {
                let version = version(member.status.as_ref()?).as_deref()?;
                Some((EtcdVersion::parse(version)?, member.name_any()))
            })
        };
        let running = || reported(|status| &status.etcd_version);
        let (lowest, lowest_member) = running().min()?;
        let (highest, _) = running().max()?;
        Some(Self {
            lowest,
            lowest_member,
            highest,
            oldest_data: reported(|status| &status.storage_version)
                .min()
                .map(|(version, _)| version),
            downgrade_target: reported(|status| &status.downgrade_target)
                .min()
                .map(|(version, _)| version),
        })
    }

    /// Whether all members run the version that a tag names.
    pub fn are_all(&self, tag: EtcdVersion) -> bool {
        self.lowest.matches_tag(tag) && self.highest.matches_tag(tag)
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)?;
        self.patch.map_or(Ok(()), |patch| write!(f, ".{patch}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_version_in_the_tag() {
        for (image, expected) in [
            ("registry.k8s.io/etcd:3.6.6-0", Some("3.6.6")),
            ("registry.example.com:5000/etcd:v3.5.16", Some("3.5.16")),
            ("localhost/etcd:3.6", Some("3.6")),
            ("etcd:3.7.0-rc.1@sha256:0123", Some("3.7.0")),
            ("registry.example.com:5000/etcd", None),
            ("etcd", None),
            ("etcd:latest", None),
            ("etcd:3", None),
            ("registry.example.com/etcd-wrapper:v0.6.2", None),
            ("etcd:2026-01-01", None),
            ("etcd@sha256:3.6", None),
        ] {
            let found = EtcdVersion::of_image(image).map(|version| version.to_string());
            assert_eq!(found.as_deref(), expected, "{image}");
        }
    }
}
