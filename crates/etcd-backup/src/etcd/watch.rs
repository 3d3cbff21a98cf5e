//! Watches, which also read the events of past revisions.
//!
//! One response has up to a thousand revisions, however large they are. etcd splits it into fragments on request, but the time
//! for a fragment grows with the square of its events (`sendFragments` in `v3rpc/watch.go`), and is half a minute for a deletion
//! of 80,000 keys. So a watch asks for fragments only after a response that would take too much memory.

use std::{panic::resume_unwind, time::Duration};

use etcd_client::{Client, WatchOptions, WatchResponse, WatchStream, proto::PbEvent};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};
use tracing::Instrument as _;

use super::{CALL_TIMEOUT, EtcdError, call_on_keys, session::Session, target::Target};

/// The largest response that is taken in one piece, unless it deletes many keys.
const MAX_WHOLE_BYTES: usize = 16 << 20;
/// Each deleted key raises the limit of [`MAX_WHOLE_BYTES`] by this much. Its event needs about as much memory, with or
/// without fragments.
const BYTES_PER_DELETED_KEY: usize = 512;
/// `mvccpb.Event.EventType` of a deletion.
const DELETE: i32 = 1;

/// etcd sends a past event at once, or never: a restore skips revisions, which then have no events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

const CALL: &str = "watch etcd";

/// How a watch requests its responses. It changes to the next mode when a response is too large for the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Whole,
    /// The next response is taken whole, with a higher limit for the keys that have been deleted.
    MassDeletion,
    /// Responses come in fragments, until the watch has caught up.
    Fragments,
}

/// What a watch asks of etcd.
#[derive(Debug, Clone)]
struct Request {
    target: Target,
    /// `None` for all keys.
    key: Option<Vec<u8>>,
    /// The first revision that hasn't been returned.
    next: i64,
    mode: Mode,
    /// Whether the connection is [read in batches](super::batching).
    is_batched: bool,
}

impl Request {
    fn all_keys(target: impl Into<Target>, start: i64) -> Self {
        Self {
            target: target.into(),
            key: None,
            next: start,
            mode: Mode::Whole,
            is_batched: false,
        }
    }

    /// Connects anew, since the token of an earlier connection may have expired.
    async fn open(mut self) -> Result<Watch, EtcdError> {
        let mut limit = MAX_WHOLE_BYTES;
        if self.mode == Mode::MassDeletion {
            // If the keys can't be counted, the watch falls back to fragments, which are slower but lose nothing.
            let deleted = Box::pin(keys_lost_since(&self.target, self.next - 1)).await;
            match deleted.unwrap_or(0).saturating_mul(BYTES_PER_DELETED_KEY) {
                bytes if bytes < MAX_WHOLE_BYTES => self.mode = Mode::Fragments,
                bytes => limit = bytes.saturating_add(limit),
            }
        }
        let mut options = WatchOptions::new().with_start_revision(self.next);
        if self.key.is_none() {
            options = options.with_all_keys();
        }
        if self.mode == Mode::Fragments {
            // etcd never splits a value, and only its own request limit bounds the size of one.
            (options, limit) = (options.with_fragment(), usize::MAX);
        }
        let session = if self.is_batched {
            Session::batched(&self.target)
        } else {
            Session::new(&self.target)
        };
        let (confirmation, stream) =
            create(&session, self.key.as_deref().unwrap_or_default(), &options, limit).await?;
        Ok(Watch {
            request: self,
            confirmation: Some(confirmation),
            connection: Connection::Open(Box::new(stream)),
        })
    }
}

/// Creates a watch whose responses may have `max_bytes`. Returns etcd's confirmation, and the responses after it.
pub(crate) async fn create(
    session: &Session,
    key: &[u8],
    options: &WatchOptions,
    max_bytes: usize,
) -> Result<(WatchResponse, WatchStream), EtcdError> {
    let open = |client: Client| async move {
        let mut watches = client.watch_client().max_decoding_message_size(max_bytes);
        let mut stream = watches.watch(key, Some(options.clone())).await?;
        match stream.message().await? {
            Some(response) if response.canceled() => Err(refusal(response.cancel_reason()).into()),
            Some(confirmation) => Ok((confirmation, stream)),
            None => Err(Status::unavailable("the connection was closed").into()),
        }
    };
    let request = |client| async move { call_on_keys(CALL, CALL_TIMEOUT, &client, open).await };
    session.request(request).await
}

/// etcd refuses a watch in a response, which has the status as text: `rpc error: code = PermissionDenied desc =
/// etcdserver: permission denied`. This restores the message, by which errors are told apart.
fn refusal(reason: &str) -> Status {
    Status::cancelled(
        reason
            .split_once(" desc = ")
            .map_or(reason, |(_, message)| message),
    )
}

#[derive(Debug)]
enum Connection {
    Open(Box<WatchStream>),
    /// After a change of the mode.
    Closed,
    /// A task opens the watch, so that the work survives a cancelled [`Watch::message`]. Counting the keys of a large
    /// database may take longer than the interval of the caller's timers, and would then begin again for ever.
    Opening(AbortOnDropHandle<Result<Watch, EtcdError>>),
}

/// A watch of one member. A response may end within a revision: it is then marked as a fragment.
#[derive(Debug)]
pub struct Watch {
    request: Request,
    /// The first response, until it is read. It tells the reader that the watch works, even if no event follows.
    confirmation: Option<WatchResponse>,
    connection: Connection,
}

impl Watch {
    /// Watches all keys from revision `start` on.
    pub async fn all_keys(target: impl Into<Target>, start: i64) -> Result<Self, EtcdError> {
        Request::all_keys(target, start).open().await
    }

    /// As [`Self::all_keys`], for a watch that lasts. It takes less CPU time, and each event comes a few milliseconds later.
    pub async fn batched(target: impl Into<Target>, start: i64) -> Result<Self, EtcdError> {
        let request = Request {
            is_batched: true,
            ..Request::all_keys(target, start)
        };
        request.open().await
    }

    /// The next response; `None` if the connection was closed. Cancel safe.
    pub async fn message(&mut self) -> Result<Option<WatchResponse>, EtcdError> {
        loop {
            if let Some(confirmation) = self.confirmation.take() {
                return Ok(Some(confirmation));
            }
            match &mut self.connection {
                Connection::Open(stream) => match stream.message().await {
                    Ok(response) => return Ok(response.inspect(|response| self.advance(response))),
                    Err(error) => self.fall_back(error)?,
                },
                Connection::Closed => {
                    let opening = tokio::spawn(self.request.clone().open().in_current_span());
                    self.connection = Connection::Opening(AbortOnDropHandle::new(opening));
                }
                Connection::Opening(task) => {
                    let joined = task.await;
                    self.connection = Connection::Closed;
                    match joined {
                        Ok(opened) => *self = opened?,
                        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                        // The runtime shuts down.
                        Err(_) => return Ok(None),
                    }
                }
            }
        }
    }

    /// The first events of a watch that begins in the past. Empty if etcd doesn't have them.
    pub async fn past_events(mut self) -> Result<Vec<PbEvent>, EtcdError> {
        let read = async {
            while let Some(response) = self.message().await? {
                if response.compact_revision() > 0 || response.canceled() {
                    break;
                }
                if !response.0.events.is_empty() {
                    return Ok(response.0.events);
                }
            }
            Ok(Vec::new())
        };
        timeout(EVENT_TIMEOUT, read).await.unwrap_or(Ok(Vec::new()))
    }

    fn advance(&mut self, WatchResponse(response): &WatchResponse) {
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let Some(last) = last.filter(|_| !response.fragment) else {
            return;
        };
        self.request.next = last.mod_revision + 1;
        let has_caught_up = response
            .header
            .as_ref()
            .is_some_and(|header| header.revision < self.request.next);
        let mode = self.request.mode;
        if mode == Mode::MassDeletion || (mode == Mode::Fragments && has_caught_up) {
            self.switch_to(Mode::Whole);
        }
    }

    /// Changes to the next mode if a response was too large for this one. Any other error is returned.
    fn fall_back(&mut self, error: etcd_client::Error) -> Result<(), EtcdError> {
        match self.request.mode {
            Mode::Whole if is_too_large(&error) => self.switch_to(Mode::MassDeletion),
            Mode::MassDeletion if is_too_large(&error) => self.switch_to(Mode::Fragments),
            _ => return Err(EtcdError::of_call(CALL, error)),
        }
        Ok(())
    }

    fn switch_to(&mut self, mode: Mode) {
        self.request.mode = mode;
        self.connection = Connection::Closed;
    }
}

/// How many keys etcd had at `revision` beyond those that it has now. `None` if it has more now, or doesn't say.
async fn keys_lost_since(target: &Target, revision: i64) -> Option<usize> {
    let session = Session::new(target);
    let (then, now) = tokio::try_join!(session.count_keys(revision), session.count_keys(0)).ok()?;
    usize::try_from(then - now).ok()
}

/// Whether a response exceeds the limit of this client, or that of etcd's server.
fn is_too_large(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status)
        if matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted))
}

/// Whether etcd shows that `key` was deleted at `revision`. At the compact revision only a watch can, and not with
/// every release, so `false` proves nothing.
pub async fn has_deletion(target: impl Into<Target>, key: Vec<u8>, revision: i64) -> Result<bool, EtcdError> {
    let is_at_revision = |event: &PbEvent| event.kv.as_ref().is_some_and(|kv| kv.mod_revision == revision);
    let request = Request {
        key: Some(key),
        ..Request::all_keys(target, revision)
    };
    let events = request.open().await?.past_events().await?;
    Ok(events
        .iter()
        .any(|event| is_delete(event) && is_at_revision(event)))
}

pub fn is_delete(event: &PbEvent) -> bool {
    event.r#type == DELETE
}
