//! Calls about the members of a cluster.

use std::{fmt::Debug, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use steward_proto::v1::{
    ApplyUsersRequest, ApplyUsersResponse, CancelDowngradeRequest, DrainRequest, DrainState,
    EnableDowngradeRequest, GetV2DataRequest, GetV2DataResponse, HoldAction, HoldEtcdRequest,
    HoldEtcdResponse, ListMembersRequest, Member, MoveLeaderRequest, MoveLeaderResponse, RemoveMemberRequest,
};

use crate::{
    StewardClient, StewardError,
    locator::{Location, Target},
};

/// How long a steward may take to answer a read before the next one is asked too.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// The calls that the etcd-controller makes. A trait, so that it can be tested without a network.
#[async_trait]
pub trait MembersApi: Debug + Send + Sync {
    /// All members of the cluster, with the state of those that answer.
    async fn list_members(&self, target: &Target) -> Result<Vec<Member>, StewardError>;

    /// Transfers the leadership from the steward's member, if that leads.
    async fn move_leader(&self, target: &Target) -> Result<MoveLeaderResponse, StewardError>;

    /// Removes another member than the steward's from the cluster. Returns false if the cluster doesn't list it.
    async fn remove_member(&self, target: &Target, member: &str) -> Result<bool, StewardError>;

    /// Drains the steward's member, or keeps it drained, so that its clients use the other members. Returns how far
    /// that is.
    async fn drain(&self, target: &Target) -> Result<DrainState, StewardError>;

    /// Stops the etcd of the steward's member, or lets it start again.
    async fn hold_etcd(&self, target: &Target, action: HoldAction) -> Result<HoldEtcdResponse, StewardError>;

    /// Has etcd convert the data of all members for an earlier minor version, such as `3.5`. Returns the members whose
    /// data isn't converted yet.
    async fn enable_downgrade(&self, target: &Target, version: &str) -> Result<Vec<String>, StewardError>;

    /// Cancels a downgrade, if one is enabled.
    async fn cancel_downgrade(&self, target: &Target) -> Result<(), StewardError>;

    /// Whether the steward's member has data of etcd's v2 API.
    async fn v2_data(&self, target: &Target) -> Result<GetV2DataResponse, StewardError>;

    /// Makes these the only users of EtcdUsers, as far as the time of one call allows.
    async fn apply_users(
        &self,
        target: &Target,
        request: ApplyUsersRequest,
    ) -> Result<ApplyUsersResponse, StewardError>;
}

/// The members as the first of `stewards` to answer lists them.
pub async fn list_members(
    client: &dyn MembersApi,
    stewards: &[Location],
) -> Result<Vec<Member>, StewardError> {
    let calls = stewards
        .iter()
        .map(|steward| client.list_members(&steward.target))
        .collect();
    hedged(calls).await
}

/// Hedges a read: starts the next call when an earlier one has failed or is slow, and returns the first answer. So the
/// timeouts of stewards that hang don't add up.
async fn hedged<T>(calls: Vec<BoxFuture<'_, Result<T, StewardError>>>) -> Result<T, StewardError> {
    let (mut waiting, mut running) = (calls.into_iter(), FuturesUnordered::new());
    let mut failure = StewardError::NoMembers;
    loop {
        running.extend(waiting.next());
        match tokio::time::timeout(HEDGE_DELAY, running.next()).await {
            Ok(Some(Ok(answer))) => return Ok(answer),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Has one of `stewards` remove `member` from the cluster. They must not include that member's own steward. Returns
/// false if the cluster doesn't list the member.
pub async fn remove_member(
    client: &dyn MembersApi,
    stewards: &[Location],
    member: &str,
) -> Result<bool, StewardError> {
    first_success(stewards, |target| client.remove_member(target, member)).await
}

/// Has one of `stewards` enable etcd's downgrade. See [`MembersApi::enable_downgrade`].
pub async fn enable_downgrade(
    client: &dyn MembersApi,
    stewards: &[Location],
    version: &str,
) -> Result<Vec<String>, StewardError> {
    first_success(stewards, |target| client.enable_downgrade(target, version)).await
}

/// Has one of `stewards` cancel etcd's downgrade.
pub async fn cancel_downgrade(client: &dyn MembersApi, stewards: &[Location]) -> Result<(), StewardError> {
    first_success(stewards, |target| client.cancel_downgrade(target)).await
}

/// Has `stewards` apply users until that is complete. Returns the last answer.
pub async fn apply_users(
    client: &dyn MembersApi,
    stewards: &[Location],
    request: &ApplyUsersRequest,
) -> Result<ApplyUsersResponse, StewardError> {
    loop {
        let applied = first_success(stewards, |target| client.apply_users(target, request.clone())).await?;
        if applied.complete {
            return Ok(applied);
        }
    }
}

/// Asks stewards in their order until one succeeds: the etcd of the first one may be down, while the others have a
/// quorum.
async fn first_success<'a, T>(
    stewards: &'a [Location],
    call: impl Fn(&'a Target) -> BoxFuture<'a, Result<T, StewardError>>,
) -> Result<T, StewardError> {
    let mut failure: Option<StewardError> = None;
    for steward in stewards {
        match call(&steward.target).await {
            Ok(answer) => return Ok(answer),
            // The earlier error is kept, because an answer of a steward says more than a failure to reach one.
            Err(error) if error.is_unreachable() && failure.is_some() => {}
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or(StewardError::NoMembers))
}

#[async_trait]
impl MembersApi for StewardClient {
    async fn apply_users(
        &self,
        target: &Target,
        request: ApplyUsersRequest,
    ) -> Result<ApplyUsersResponse, StewardError> {
        StewardError::answer(target, self.users(target)?.apply_users(request).await)
    }

    async fn list_members(&self, target: &Target) -> Result<Vec<Member>, StewardError> {
        let response = self.members(target)?.list_members(ListMembersRequest {}).await;
        Ok(StewardError::answer(target, response)?.members)
    }

    async fn move_leader(&self, target: &Target) -> Result<MoveLeaderResponse, StewardError> {
        let response = self.members(target)?.move_leader(MoveLeaderRequest {}).await;
        StewardError::answer(target, response)
    }

    async fn remove_member(&self, target: &Target, member: &str) -> Result<bool, StewardError> {
        let request = RemoveMemberRequest {
            name: member.to_owned(),
        };
        let response = self.members(target)?.remove_member(request).await;
        Ok(StewardError::answer(target, response)?.removed)
    }

    async fn drain(&self, target: &Target) -> Result<DrainState, StewardError> {
        let response = self.members(target)?.drain(DrainRequest::default()).await;
        Ok(StewardError::answer(target, response)?.state())
    }

    async fn hold_etcd(&self, target: &Target, action: HoldAction) -> Result<HoldEtcdResponse, StewardError> {
        let request = HoldEtcdRequest {
            action: action.into(),
        };
        StewardError::answer(target, self.members(target)?.hold_etcd(request).await)
    }

    async fn enable_downgrade(&self, target: &Target, version: &str) -> Result<Vec<String>, StewardError> {
        let request = EnableDowngradeRequest {
            version: version.to_owned(),
        };
        let response = self.maintenance(target)?.enable_downgrade(request).await;
        Ok(StewardError::answer(target, response)?.unconverted_members)
    }

    async fn v2_data(&self, target: &Target) -> Result<GetV2DataResponse, StewardError> {
        StewardError::answer(
            target,
            self.maintenance(target)?.get_v2_data(GetV2DataRequest {}).await,
        )
    }

    async fn cancel_downgrade(&self, target: &Target) -> Result<(), StewardError> {
        let response = self
            .maintenance(target)?
            .cancel_downgrade(CancelDowngradeRequest {})
            .await;
        StewardError::answer(target, response).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_steward_that_hangs_does_not_hold_up_a_read() {
        let fails = || future::err::<u8, _>(StewardError::NoIdentity(String::new())).boxed();
        let calls = vec![future::pending().boxed(), fails(), future::ok(3).boxed()];
        assert_eq!(hedged(calls).await.unwrap(), 3);
        let failed = hedged(vec![fails(), fails()]).await;
        assert!(matches!(failed, Err(StewardError::NoIdentity(_))));
    }
}
