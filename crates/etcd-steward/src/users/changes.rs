//! Computes the writes that bring etcd's users and roles to a wanted state. The functions are pure.
//!
//! # Invariants
//!
//! etcd has no transactions for users, so any write may be the last one before a crash. The order makes that safe:
//!
//! - A user's surplus roles and key ranges are revoked before anything is granted to it.
//! - The stewards' user is created before authentication is enabled, and deleted after it is disabled. Otherwise the
//!   stewards would lock themselves out.
//!
//! # Example
//!
//! Enabling authentication in an empty cluster takes five writes: add the stewards' user, grant it the role `root`, add
//! the user `root`, grant it that role, and enable. If the steward crashes after the third, authentication is still
//! off, and the next steward computes only the last two.

use std::fmt;

use api::{steward::auth::STEWARD, v1alpha1::USER_SUFFIX};
use etcd_client::PermissionType;
use etcd_storage::auth::{Accounts, Permission, ROOT};
use steward_proto::v1::{self as proto, Access};

/// One request to etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change<'a> {
    Enable,
    Disable,
    AddUser(&'a str, Password<'a>),
    SetPassword(&'a str, Password<'a>),
    DeleteUser(&'a str),
    /// A user and a role.
    GrantRole(&'a str, &'a str),
    /// A user and a role.
    RevokeRole(&'a str, &'a str),
    AddRole(&'a str),
    DeleteRole(&'a str),
    /// Grants a permission to a role, and replaces the one that the role has for the same key range.
    Permit(&'a str, Permission),
    /// Revokes a permission from a role.
    Revoke(&'a str, Permission),
}

/// What is to become of a user's password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Password<'a> {
    /// The password stays as it is. A new user gets none.
    Keep,
    Set(&'a str),
}

/// Omits the password, which must not get into logs.
impl fmt::Debug for Password<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Keep { "Keep" } else { "Set" })
    }
}

/// Deletes the users and roles of EtcdUsers that aren't wanted.
pub(super) fn removals<'a>(accounts: &'a Accounts, wanted: &[proto::User]) -> Vec<Change<'a>> {
    let is_unwanted =
        |name: &&str| name.ends_with(USER_SUFFIX) && wanted.iter().all(|user| user.name != *name);
    let users = accounts.users.keys().map(String::as_str).filter(is_unwanted);
    let roles = accounts.roles.keys().map(String::as_str).filter(is_unwanted);
    let users = users.map(Change::DeleteUser);
    users.chain(roles.map(Change::DeleteRole)).collect()
}

/// The changes after which the user of an EtcdUser exists, and has the role of the same name, with exactly the
/// wanted permissions. Its only other role may be `root`.
pub(super) fn of_user<'a>(
    accounts: &'a Accounts,
    user: &'a proto::User,
    password: Password<'a>,
) -> Vec<Change<'a>> {
    let name = user.name.as_str();
    let roles = accounts
        .users
        .get(name)
        .into_iter()
        .flat_map(|stored| &stored.roles);
    let others = roles
        .clone()
        .filter(|role| *role != name && !(user.root && *role == ROOT));
    let mut changes: Vec<_> = others.map(|role| Change::RevokeRole(name, role)).collect();
    let role = accounts.roles.get(name);
    changes.extend(role.is_none().then_some(Change::AddRole(name)));
    let stored = role.map_or(&[][..], |role| &role.permissions);
    let wanted: Vec<_> = user.permissions.iter().map(permission).collect();
    let has_range = |one: &Permission| {
        let mut ranges = wanted.iter();
        ranges.any(|other| one.key == other.key && one.range_end == other.range_end)
    };
    let surplus = stored.iter().filter(|one| !has_range(one));
    changes.extend(surplus.map(|one| Change::Revoke(name, one.clone())));
    let missing = wanted.iter().filter(|one| !stored.contains(one));
    changes.extend(missing.map(|one| Change::Permit(name, one.clone())));
    changes.extend(with_role(accounts, name, password, name));
    let stays_root =
        roles.into_iter().any(|role| role == ROOT) && !changes.contains(&Change::DeleteUser(name));
    changes.extend((user.root && !stays_root).then_some(Change::GrantRole(name, ROOT)));
    changes
}

/// Reduces the `changes` [of a user](of_user) to those that only add, so that two Etcds of one cluster never undo each
/// other's work. Returns whether a change was left out.
///
/// The other Etcd may have a user of the same name, and only the password shows whose it is. If the stored password
/// isn't the wanted one, all changes are left out.
pub(super) fn keep_additions(
    accounts: &Accounts,
    user: &proto::User,
    password: Password<'_>,
    changes: &mut Vec<Change<'_>>,
) -> bool {
    let belongs_to_other_etcd = accounts.users.get(&user.name).is_some_and(|stored| {
        password != Password::Keep || (user.password.is_empty() && !stored.password.is_empty())
    });
    let stored = accounts.roles.get(&user.name);
    let stored = stored.map_or(&[][..], |role| &role.permissions);
    let is_addition = |change: &Change<'_>| match change {
        Change::AddRole(_) | Change::AddUser(..) | Change::GrantRole(..) => true,
        Change::Permit(_, new) => !stored
            .iter()
            .any(|old| old.key == new.key && old.range_end == new.range_end),
        _ => false,
    };
    let before = changes.len();
    changes.retain(|change| !belongs_to_other_etcd && is_addition(change));
    changes.len() < before
}

/// The changes after which the stewards' user has the role `root`, and authentication is on.
///
/// If authentication is still off, the users in `others` get the role `root` too. Each is a name, and the password for
/// the case that the user has to be created.
pub(super) fn to_enabled<'a>(
    accounts: &Accounts,
    password: Password<'a>,
    others: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Vec<Change<'a>> {
    let mut changes = with_role(accounts, STEWARD, password, ROOT);
    if !accounts.state.enabled {
        for (name, password) in others {
            let password = if accounts.users.contains_key(name) {
                Password::Keep
            } else {
                Password::Set(password)
            };
            changes.extend(with_role(accounts, name, password, ROOT));
        }
        changes.push(Change::Enable);
    }
    changes
}

/// Disables authentication, and deletes the stewards' user.
pub(super) fn to_disabled(accounts: &Accounts) -> Vec<Change<'static>> {
    let has_user = accounts.users.contains_key(STEWARD);
    let changes = [
        accounts.state.enabled.then_some(Change::Disable),
        has_user.then_some(Change::DeleteUser(STEWARD)),
    ];
    changes.into_iter().flatten().collect()
}

/// The changes after which the user `name` exists, and has `password` and `role`.
fn with_role<'a>(
    accounts: &Accounts,
    name: &'a str,
    password: Password<'a>,
    role: &'a str,
) -> Vec<Change<'a>> {
    let (add, grant) = (Change::AddUser(name, password), Change::GrantRole(name, role));
    let Some(stored) = accounts.users.get(name) else {
        return vec![add, grant];
    };
    let is_set = password != Password::Keep;
    // etcd doesn't give a password to a user that was created without one, so the user is created again.
    if is_set && stored.options.is_some_and(|options| options.no_password) {
        return vec![Change::DeleteUser(name), add, grant];
    }
    let has_role = stored.roles.iter().any(|granted| granted == role);
    let changes = [
        is_set.then_some(Change::SetPassword(name, password)),
        (!has_role).then_some(grant),
    ];
    changes.into_iter().flatten().collect()
}

/// Converts a permission for a prefix to etcd's form, a key range.
fn permission(wanted: &proto::Permission) -> Permission {
    let key = wanted.prefix.clone().into_bytes();
    let mut range_end = key.clone();
    // The increment can't overflow, because no byte of UTF-8 is 0xff.
    if let Some(last) = range_end.last_mut() {
        *last += 1;
    }
    let access = match wanted.access() {
        Access::Read | Access::Unspecified => PermissionType::Read,
        Access::Write => PermissionType::Write,
        Access::ReadWrite => PermissionType::Readwrite,
    };
    Permission {
        access: access.into(),
        key,
        range_end,
    }
}

#[cfg(test)]
mod tests {
    use etcd_storage::auth::{Role, User, UserOptions};

    use super::*;

    const APP: &str = "app.etcduser";

    fn app(permissions: &[(&str, Access)]) -> proto::User {
        let permission = |(prefix, access): &(&str, Access)| proto::Permission {
            prefix: (*prefix).to_owned(),
            access: (*access).into(),
        };
        proto::User {
            name: APP.to_owned(),
            password: String::new(),
            permissions: permissions.iter().map(permission).collect(),
            root: false,
        }
    }

    /// These users with their roles, and the role of `app`.
    fn accounts(enabled: bool, users: &[(&str, &[&str])], app: Option<&proto::User>) -> Accounts {
        let mut accounts = Accounts::default();
        accounts.state.enabled = enabled;
        for (name, roles) in users {
            let user = accounts
                .users
                .entry((*name).to_owned())
                .or_insert_with(User::default);
            user.roles = roles.iter().map(|role| (*role).to_owned()).collect();
        }
        if let Some(app) = app {
            let role = accounts.roles.entry(APP.to_owned()).or_insert_with(Role::default);
            role.permissions = app.permissions.iter().map(permission).collect();
        }
        accounts
    }

    #[test]
    fn only_what_differs_is_written_and_rights_are_taken_first() {
        let before = app(&[("/a/", Access::ReadWrite), ("/b/", Access::Read)]);
        let stored = accounts(true, &[(APP, &[APP])], Some(&before));
        assert_eq!(of_user(&stored, &before, Password::Keep), []);

        let after = app(&[("/a/", Access::Read)]);
        let stored = accounts(true, &[(APP, &[APP, ROOT])], Some(&before));
        let expected = [
            Change::RevokeRole(APP, ROOT),
            Change::Revoke(APP, permission(&before.permissions[1])),
            Change::Permit(APP, permission(&after.permissions[0])),
        ];
        assert_eq!(of_user(&stored, &after, Password::Keep), expected);
        assert_eq!(permission(&after.permissions[0]).range_end, b"/a0");
    }

    #[test]
    fn a_user_without_a_password_is_made_again_to_get_one() {
        let (wanted, password) = (app(&[("/a/", Access::Read)]), Password::Set("secret"));
        let mut stored = accounts(true, &[(APP, &[APP])], Some(&wanted));
        assert_eq!(
            of_user(&stored, &wanted, password),
            [Change::SetPassword(APP, password)]
        );
        stored.users.get_mut(APP).unwrap().options = Some(UserOptions { no_password: true });
        let changes = of_user(&stored, &wanted, password);
        assert_eq!(
            changes[..2],
            [Change::DeleteUser(APP), Change::AddUser(APP, password)]
        );
        assert!(!format!("{changes:?}").contains("secret"));
    }

    #[test]
    fn a_root_user_gets_that_role_once_and_again_if_it_is_made_anew() {
        let wanted = proto::User {
            root: true,
            ..app(&[])
        };
        let grant = Change::GrantRole(APP, ROOT);
        let plain = accounts(true, &[(APP, &[APP])], Some(&wanted));
        assert_eq!(
            of_user(&plain, &wanted, Password::Keep),
            std::slice::from_ref(&grant)
        );
        let mut stored = accounts(true, &[(APP, &[APP, ROOT])], Some(&wanted));
        assert_eq!(of_user(&stored, &wanted, Password::Keep), []);
        stored.users.get_mut(APP).unwrap().options = Some(UserOptions { no_password: true });
        assert_eq!(
            of_user(&stored, &wanted, Password::Set("new")).last(),
            Some(&grant)
        );
    }

    #[test]
    fn two_etcds_of_one_cluster_only_add() {
        let theirs = app(&[("/a/", Access::ReadWrite), ("/b/", Access::Read)]);
        let ours = app(&[("/a/", Access::Read), ("/c/", Access::Read)]);
        let (empty, stored) = (
            Accounts::default(),
            accounts(true, &[(APP, &[APP])], Some(&theirs)),
        );
        let added = vec![Change::Permit(APP, permission(&ours.permissions[1]))];
        let new = Password::Set("ours");
        for (stored, password, expected, is_deferred) in [
            (&empty, new, of_user(&empty, &ours, new), false),
            (&stored, new, Vec::new(), true),
            (&stored, Password::Keep, added, true),
        ] {
            let mut changes = of_user(stored, &ours, password);
            assert_eq!(keep_additions(stored, &ours, password, &mut changes), is_deferred);
            assert_eq!(changes, expected);
        }
    }

    #[test]
    fn only_the_users_of_etcd_users_are_removed() {
        let wanted = app(&[]);
        let users = [APP, "app", ROOT, STEWARD].map(|name| (name, &[][..]));
        let stored = accounts(true, &users, Some(&wanted));
        assert_eq!(removals(&stored, &[wanted]), []);
        assert_eq!(
            removals(&stored, &[]),
            [Change::DeleteUser(APP), Change::DeleteRole(APP)]
        );
    }

    #[test]
    fn authentication_is_on_only_while_the_stewards_have_a_user() {
        let (own, root) = (Password::Set("own"), [(ROOT, "random")]);
        let expected = [
            Change::AddUser(STEWARD, own),
            Change::GrantRole(STEWARD, ROOT),
            Change::AddUser(ROOT, Password::Set("random")),
            Change::GrantRole(ROOT, ROOT),
            Change::Enable,
        ];
        assert_eq!(to_enabled(&Accounts::default(), own, root), expected);
        let by_hand = accounts(true, &[(ROOT, &[ROOT])], None);
        assert_eq!(to_enabled(&by_hand, own, root), expected[..2]);
        let interrupted = accounts(false, &[(STEWARD, &[ROOT]), (ROOT, &[])], None);
        assert_eq!(to_enabled(&interrupted, Password::Keep, root), expected[3..]);

        let expected = [Change::Disable, Change::DeleteUser(STEWARD)];
        assert_eq!(
            to_disabled(&accounts(true, &[(STEWARD, &[ROOT])], None)),
            expected
        );
        assert_eq!(to_disabled(&interrupted), expected[1..]);
        assert_eq!(to_disabled(&Accounts::default()), []);
    }
}
