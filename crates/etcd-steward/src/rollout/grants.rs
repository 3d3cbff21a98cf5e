//! Decides whether somebody has lost the right to read keys. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use api::v1alpha1::USER_SUFFIX;
use etcd_client::PermissionType;
use etcd_storage::auth::{Accounts, Permission, ROOT};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The login of clients without a user.
const ANONYMOUS: &str = "anonymous";

/// The keys that each login may read. A user with another password is another login, because the old one may have leaked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grants(BTreeMap<String, BTreeSet<Range>>);

/// The default covers all keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Range {
    start: Vec<u8>,
    /// The first key after the range, if there is one.
    end: Option<Vec<u8>>,
}

impl Range {
    fn of(permission: &Permission) -> Self {
        let start = permission.key.clone();
        let end = match &permission.range_end[..] {
            [] => Some([&start[..], &[0]].concat()),
            [0] => None,
            end => Some(end.to_vec()),
        };
        Self { start, end }
    }

    fn contains(&self, other: &Self) -> bool {
        let reaches = |end: &Vec<u8>| other.end.as_ref().is_some_and(|other| other <= end);
        self.start <= other.start && self.end.as_ref().is_none_or(reaches)
    }
}

impl Grants {
    /// Stands for grants that aren't known, and so counts as revoked.
    pub(super) fn unknown() -> Self {
        Self([("unknown".to_owned(), [Range::default()].into())].into())
    }

    /// The grants of EtcdUsers. Druid doesn't manage the other users.
    fn of_users(accounts: &Accounts) -> Self {
        let users = accounts
            .users
            .values()
            .filter(|user| user.name.ends_with(USER_SUFFIX));
        let grants = users.map(|user| {
            let roles = user.roles.iter().filter_map(|role| accounts.roles.get(role));
            let mut ranges: BTreeSet<_> = roles
                .flat_map(|role| &role.permissions)
                .filter(|permission| permission.access != i32::from(PermissionType::Write))
                .map(Range::of)
                .collect();
            ranges.extend(user.roles.iter().any(|role| role == ROOT).then(Range::default));
            let password = hex::encode(Sha256::digest(&user.password));
            (format!("{} {password}", user.name), ranges)
        });
        Self(grants.collect())
    }

    /// Adds what `accounts` grant. Returns whether they deny anything that was granted earlier. `is_required` says
    /// whether the spec asks for authentication.
    pub(super) fn observe(&mut self, accounts: &Accounts, is_required: bool) -> bool {
        let (present, is_enabled) = (Self::of_users(accounts), accounts.state.enabled);
        for (login, ranges) in &present.0 {
            self.0
                .entry(login.clone())
                .or_default()
                .extend(ranges.iter().cloned());
        }
        match (is_required, is_enabled) {
            // A new cluster is open for its first second. Counting that would restart each one.
            (true, _) => {}
            (false, false) => drop(self.0.insert(ANONYMOUS.to_owned(), [Range::default()].into())),
            // Somebody else has switched authentication on, and decides about restarts.
            (false, true) => drop(self.0.remove(ANONYMOUS)),
        }
        let is_kept = |login: &str, range: &Range| {
            let mut ranges = present.0.get(login).into_iter().flatten();
            ranges.any(|present| present.contains(range))
        };
        let mut earlier = self.0.iter();
        is_enabled && !earlier.all(|(login, ranges)| ranges.iter().all(|range| is_kept(login, range)))
    }
}

#[cfg(test)]
mod tests {
    use etcd_storage::auth::{Role, User};

    use super::*;

    /// Accounts from words: `r` or `w` with a folder, `root`, `new-password`, `deleted`, `by-hand` and `off`.
    fn accounts(words: &str) -> Accounts {
        let has = |word| words.split(' ').any(|other| other == word);
        let name = if has("by-hand") { "app" } else { "app.etcduser" }.to_owned();
        let permissions = words.split(' ').filter_map(|word| {
            let (access, folder) = word.split_once('/')?;
            let access = match access {
                "r" => PermissionType::Read,
                "w" => PermissionType::Write,
                _ => PermissionType::Readwrite,
            };
            Some(Permission {
                access: access.into(),
                key: format!("/{folder}/").into(),
                range_end: format!("/{folder}0").into(),
            })
        });
        let role = Role {
            name: name.clone(),
            permissions: permissions.collect(),
        };
        let user = User {
            name: name.clone(),
            password: has("new-password").to_string(),
            roles: [name.clone()]
                .into_iter()
                .chain(has(ROOT).then(|| ROOT.to_owned()))
                .collect(),
            options: None,
        };
        let mut accounts = Accounts::default();
        accounts.state.enabled = !has("off");
        accounts.roles.insert(name.clone(), role);
        accounts.users.extend((!has("deleted")).then_some((name, user)));
        accounts
    }

    #[test]
    fn only_a_loss_of_readable_keys_is_a_revocation() {
        for (history, expected) in [
            ("r/a, deleted", true),
            ("r/a r/b, r/a", true),
            ("r/a, r/a/b", true),
            ("rw/a, w/a", true),
            ("root, r/a", true),
            ("r/a, r/a new-password", true),
            ("r/a, r/a r/b, r/a", true),
            ("deleted, r/a", false),
            ("r/a, r/a r/b", false),
            ("r/a, root", false),
            ("rw/a, r/a", false),
            ("w/a, deleted", false),
            // The old range is revoked before the wider one is granted.
            ("r/a/b, , r/a", false),
            ("r/a by-hand, deleted", false),
            ("r/a, deleted off", false),
            ("off, r/a", false),
        ] {
            let mut grants = Grants::default();
            let verdicts = history
                .split(", ")
                .map(|words| grants.observe(&accounts(words), true));
            assert_eq!(verdicts.collect::<Vec<_>>().last(), Some(&expected), "{history}");
        }
    }

    #[test]
    fn clients_without_a_user_lose_their_access_when_druid_switches_authentication_on() {
        let mut grants = Grants::default();
        assert!(!grants.observe(&accounts("off"), false));
        let mut by_hand = grants.clone();
        assert!(!grants.observe(&accounts("off"), true));
        assert!(grants.observe(&accounts(""), true));
        for is_required in [false, true] {
            assert!(!by_hand.observe(&accounts(""), is_required));
        }
        assert!(Grants::unknown().observe(&accounts("root"), false));
    }
}
