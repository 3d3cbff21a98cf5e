//! Whether the members can change to another version of etcd. They do so one after the other, so two versions have to
//! work together, and etcd only supports that for neighboring minor versions.

use api::etcd_version::{EtcdVersion, MemberVersions};

use crate::model::error::ValidateError;

/// The first patch releases that can work together with the next minor version. Earlier ones of 3.5 make learners of
/// voters (etcd-io/etcd#19557), and bring members back that were removed (etcd-io/etcd#20967). Those of 3.6 are
/// excluded by etcd's upgrade guide.
const FIRST_COMPATIBLE_PATCHES: [EtcdVersion; 2] = [
    EtcdVersion {
        major: 3,
        minor: 5,
        patch: Some(26),
    },
    EtcdVersion {
        major: 3,
        minor: 6,
        patch: Some(11),
    },
];

/// etcd can't convert the data of this minor version for an earlier one.
const NO_DOWNGRADE: EtcdVersion = EtcdVersion {
    major: 3,
    minor: 5,
    patch: None,
};

/// Refuses a version that the members can't change to.
pub(crate) fn check_change(running: &MemberVersions, wanted: EtcdVersion) -> Result<(), ValidateError> {
    let (lowest, highest) = (running.lowest, running.highest);
    let refuse = |advice: String| {
        Err(ValidateError::Version {
            member: running.lowest_member.clone(),
            running: lowest,
            wanted,
            advice,
        })
    };
    let is_too_early = |version: EtcdVersion| {
        let first = FIRST_COMPATIBLE_PATCHES
            .into_iter()
            .find(|first| first.release() == version.release())?;
        (version.patch.is_some() && version < first).then_some(first)
    };
    if wanted.release() > lowest.next_release() {
        return refuse(format!("update to etcd {} first", lowest.next_release()));
    }
    if wanted.release() > lowest.release()
        && let Some(first) = is_too_early(lowest)
    {
        return refuse(format!(
            "update to etcd {first} or newer first, because a direct update from an earlier patch version to {} can \
             damage the list of members, or fail",
            wanted.release()
        ));
    }
    if wanted.release() < highest.release() {
        if highest.release() == NO_DOWNGRADE {
            return refuse("the member's data can't be converted for an earlier version".to_owned());
        }
        if wanted.next_release() < highest.release() {
            return refuse("downgrade by one minor version at a time".to_owned());
        }
        if let Some(first) = is_too_early(wanted) {
            return refuse(format!(
                "use etcd {first} or newer, because earlier patch versions aren't compatible with members that still \
                 run {}",
                highest.release()
            ));
        }
    }
    Ok(())
}

/// The version in the tag of the wanted image, if the members change to it, and not all of them run it yet.
pub(crate) fn target(running: &MemberVersions, image: &str) -> Option<EtcdVersion> {
    let wanted = EtcdVersion::of_image(image)?;
    (!running.are_all(wanted) && check_change(running, wanted).is_ok()).then_some(wanted)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::v1alpha1::EtcdMember;
    use serde_json::json;

    use super::*;

    /// Members with these versions, by ordinal.
    fn members(versions: &[&str]) -> MemberVersions {
        let member = |(ordinal, version)| -> Arc<EtcdMember> {
            let name = format!("main-{ordinal}");
            let manifest = json!({"metadata": {"name": name}, "status": {"etcdVersion": version}});
            Arc::new(serde_json::from_value(manifest).unwrap())
        };
        let members: Vec<_> = versions.iter().enumerate().map(member).collect();
        MemberVersions::of(&members).unwrap()
    }

    fn check(cases: &[(&[&str], &str, Option<&str>)]) {
        for (running, wanted, refusal) in cases {
            let found = check_change(&members(running), EtcdVersion::parse(wanted).unwrap());
            let message = found.err().map(|error| error.to_string());
            match refusal {
                None => assert_eq!(message, None, "{running:?} {wanted}"),
                Some(text) => assert!(
                    message.as_ref().is_some_and(|message| message.contains(text)),
                    "{running:?} {wanted}: {message:?}"
                ),
            }
        }
    }

    #[test]
    fn versions_change_by_one_minor() {
        check(&[
            (&["3.5.26"], "3.5.30", None),
            // Patch releases may go back.
            (&["3.5.30"], "3.5.16", None),
            (&["3.5.26"], "3.6.16", None),
            (&["3.6.16"], "3.7.0", None),
            (&["3.5.26"], "3.7.0", Some("update to etcd 3.6 first")),
            (&["3.6.16"], "4.0.0", Some("update to etcd 3.7 first")),
            // The lowest version counts, also that of a member that is down.
            (
                &["3.6.16", "3.5.30", "3.6.16"],
                "3.7.0",
                Some("member main-1 runs etcd 3.5.30"),
            ),
        ]);
    }

    /// Learners that were promoted would be learners again, and removed members come back.
    #[test]
    fn early_patch_releases_are_updated_first() {
        check(&[
            (
                &["3.5.16"],
                "3.6.16",
                Some("update to etcd 3.5.26 or newer first"),
            ),
            (
                &["3.5.30", "3.5.25"],
                "3.6",
                Some("member main-1 runs etcd 3.5.25"),
            ),
            (&["3.6.10"], "3.7.0", Some("update to etcd 3.6.11 or newer first")),
            (&["3.6.11"], "3.7", None),
        ]);
    }

    #[test]
    fn etcd_goes_back_by_one_minor_version() {
        check(&[
            (&["3.6.16"], "3.5.30", None),
            (&["3.7.0"], "3.6", None),
            // An update is taken back that has reached one member.
            (&["3.6.16", "3.5.30"], "3.5.30", None),
            (&["3.7.0"], "3.5.30", Some("one minor version at a time")),
            // From there, the members couldn't be updated again.
            (&["3.6.16"], "3.5.16", Some("use etcd 3.5.26 or newer")),
            (&["3.5.30"], "3.4.40", Some("can't be converted")),
        ]);
    }
}
