//! Which caller may make which call. Each call needs one permission; the caller's certificate decides which
//! ones it has.

use axum::http::Method;

use super::tls::Caller;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permission {
    Read,
    /// Take snapshots.
    Snapshot,
    /// Defragment and compact.
    Maintain,
    /// Move the leadership to another member.
    MoveLeader,
    /// Remove other members from the cluster, and stop this member's etcd.
    RemoveMember,
    /// Enable and cancel etcd's downgrade.
    Downgrade,
    /// Cancel operations, also those of others.
    Cancel,
}

const ALL: &[Permission] = &[
    Permission::Read,
    Permission::Snapshot,
    Permission::Maintain,
    Permission::MoveLeader,
    Permission::RemoveMember,
    Permission::Downgrade,
    Permission::Cancel,
];

/// Prefixes of the paths that need no permission.
const PUBLIC: [&str; 2] = ["/grpc.health.v1.Health/", "/healthz"];

/// The permission that a call needs; `None` if anybody may make it. Calls that aren't listed need
/// [`Permission::Maintain`], which the fewest callers have.
pub(super) fn required_permission(method: &Method, path: &str) -> Option<Permission> {
    if PUBLIC.iter().any(|prefix| path.starts_with(prefix)) {
        return None;
    }
    let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    Some(match *parts {
        ["steward.v1.SnapshotsService", "CreateSnapshot"] => Permission::Snapshot,
        ["steward.v1.OperationsService", "CancelOperation"] => Permission::Cancel,
        ["steward.v1.MembersService", "MoveLeader"] => Permission::MoveLeader,
        ["steward.v1.MembersService", "RemoveMember" | "HoldEtcd"] => Permission::RemoveMember,
        [
            "steward.v1.MaintenanceService",
            "EnableDowngrade" | "CancelDowngrade",
        ] => Permission::Downgrade,
        [
            "steward.v1.SnapshotsService" | "steward.v1.MembersService" | "steward.v1.OperationsService",
            rpc,
        ] if is_read(rpc) => Permission::Read,
        [reflection, _] if reflection.starts_with("grpc.reflection.") => Permission::Read,
        // Also by GET, which clients of etcd-backup-restore use.
        ["snapshot", "full" | "delta"] => Permission::Snapshot,
        ["snapshot", "latest"] | ["member" | "operations" | "config" | "metrics"]
            if method == Method::GET =>
        {
            Permission::Read
        }
        ["operations", _] if method == Method::GET => Permission::Read,
        ["operations", _] => Permission::Cancel,
        _ => Permission::Maintain,
    })
}

fn is_read(rpc: &str) -> bool {
    ["Get", "List", "Wait", "Watch"]
        .iter()
        .any(|verb| rpc.starts_with(verb))
}

pub(super) fn permissions(caller: &Caller) -> &'static [Permission] {
    match caller {
        Caller::Anonymous => &[],
        Caller::Client(_) => ALL,
        Caller::Controller(name) => match name.as_str() {
            "opstask-controller" => ALL,
            "compaction-controller" => &[Permission::Read, Permission::Snapshot],
            "etcd-controller" => &[
                Permission::Read,
                Permission::Snapshot,
                Permission::MoveLeader,
                Permission::RemoveMember,
                Permission::Downgrade,
            ],
            _ => &[Permission::Read],
        },
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;
    use steward_proto::FILE_DESCRIPTOR_SET;

    use super::*;

    /// A new method is listed here before it is served. `BootstrapService` has a socket of its own.
    #[test]
    fn all_methods_but_these_only_read() {
        let set = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
        let mut found: Vec<_> = Vec::new();
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    if service.name() != "BootstrapService" {
                        found.push((path.clone(), required_permission(&Method::POST, &path)));
                    }
                }
            }
        }
        found.retain(|(_, permission)| *permission != Some(Permission::Read));
        found.sort();
        let found: Vec<_> = found
            .iter()
            .map(|(path, permission)| (path.as_str(), *permission))
            .collect();
        assert_eq!(
            found,
            [
                (
                    "/steward.v1.MaintenanceService/CancelDowngrade",
                    Some(Permission::Downgrade)
                ),
                (
                    "/steward.v1.MaintenanceService/Compact",
                    Some(Permission::Maintain)
                ),
                (
                    "/steward.v1.MaintenanceService/Defragment",
                    Some(Permission::Maintain)
                ),
                (
                    "/steward.v1.MaintenanceService/EnableDowngrade",
                    Some(Permission::Downgrade)
                ),
                (
                    "/steward.v1.MaintenanceService/RecordDefragmentation",
                    Some(Permission::Maintain)
                ),
                (
                    "/steward.v1.MembersService/HoldEtcd",
                    Some(Permission::RemoveMember)
                ),
                (
                    "/steward.v1.MembersService/MoveLeader",
                    Some(Permission::MoveLeader)
                ),
                (
                    "/steward.v1.MembersService/RemoveMember",
                    Some(Permission::RemoveMember)
                ),
                (
                    "/steward.v1.OperationsService/CancelOperation",
                    Some(Permission::Cancel)
                ),
                (
                    "/steward.v1.SnapshotsService/CreateSnapshot",
                    Some(Permission::Snapshot)
                ),
            ]
        );
    }

    #[test]
    fn paths_need_permissions() {
        for (method, path, expected) in [
            (Method::GET, "/healthz", None),
            (Method::POST, "/grpc.health.v1.Health/Check", None),
            (
                Method::POST,
                "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
                Some(Permission::Read),
            ),
            (Method::GET, "/member", Some(Permission::Read)),
            (Method::GET, "/config", Some(Permission::Read)),
            (Method::GET, "/metrics", Some(Permission::Read)),
            (Method::GET, "/snapshot/latest", Some(Permission::Read)),
            (Method::GET, "/operations", Some(Permission::Read)),
            (Method::GET, "/operations/x", Some(Permission::Read)),
            (Method::DELETE, "/operations/x", Some(Permission::Cancel)),
            (Method::POST, "/snapshot/full", Some(Permission::Snapshot)),
            (Method::GET, "/snapshot/delta", Some(Permission::Snapshot)),
            (Method::POST, "/maintenance/defrag", Some(Permission::Maintain)),
            (Method::POST, "/maintenance/compact", Some(Permission::Maintain)),
            (Method::GET, "/unknown", Some(Permission::Maintain)),
            (Method::POST, "/member", Some(Permission::Maintain)),
        ] {
            assert_eq!(required_permission(&method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn controllers_have_only_the_permissions_they_need() {
        let controller = |name: &str| permissions(&Caller::Controller(name.to_owned()));
        assert_eq!(
            controller("compaction-controller"),
            [Permission::Read, Permission::Snapshot]
        );
        assert_eq!(
            controller("etcd-controller"),
            [
                Permission::Read,
                Permission::Snapshot,
                Permission::MoveLeader,
                Permission::RemoveMember,
                Permission::Downgrade
            ]
        );
        assert_eq!(controller("opstask-controller"), ALL);
        assert_eq!(controller("custodian"), [Permission::Read]);
        assert!(permissions(&Caller::Anonymous).is_empty());
    }
}
