//! Reads and verifies every record of every file, as etcd does when it starts.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read},
};

use prost::Message;

use super::{FIRST_TERM, LogPosition, error::Error, record_type};
use crate::{
    cluster::Id,
    raftpb::{
        CONF_CHANGE_UPDATE_NODE, ConfChange, ENTRY_CONF_CHANGE, ENTRY_NORMAL, Entry, HardState, Metadata,
        Record, V2Request, WalSnapshot,
    },
    safe_path::{SafePath, is_absent},
    schema::StoredMember,
};

/// Longest record that is read, in bytes. etcd's are hardly longer than the requests that it accepts
/// (`--max-request-bytes`, by default 1.5 MiB), but a damaged file can claim any length.
const MAX_RECORD_LEN: u64 = 512 << 20;

/// Bytes of a disk sector: a torn write leaves whole ones of zeros.
const SECTOR: u64 = 512;

/// What an intact log holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalInfo {
    /// Id of the member that wrote it.
    pub(crate) member_id: Option<Id>,
    /// Id of the member's cluster.
    pub(crate) cluster_id: Option<Id>,
    /// Index of the last entry; 0 for none.
    pub(crate) last_index: u64,
    /// Term of the last entry.
    pub(crate) last_term: u64,
    /// Commit index.
    pub(crate) commit: u64,
    /// Whether the member has voted in any term.
    pub(crate) has_voted: bool,
    /// From this index to the last one, no entry is missing. etcd deletes old files, and a leader's snapshot leaves a
    /// gap.
    pub(crate) complete_from: u64,
    /// The snapshots that are in the log, up to the commit index, oldest first.
    pub(crate) snapshots: Vec<LogPosition>,
    /// The entries that change the peer URLs of a member, by index, committed or not.
    pub(crate) member_updates: BTreeMap<u64, StoredMember>,
    /// Index of the last request that a client of the v2 API has caused, committed or not.
    pub(crate) last_v2_request: Option<u64>,
    /// The last record is only partly written, as after a crash. etcd repairs that.
    pub(crate) torn_tail: bool,
}

impl WalInfo {
    /// Whether etcd can replay the log from this snapshot on, although there are newer ones.
    pub(crate) fn can_replay_from(&self, snapshot: LogPosition) -> bool {
        let newest = self.snapshots.iter().map(|snapshot| snapshot.index).max();
        self.complete_from <= snapshot.index && newest <= Some(self.last_index)
    }

    /// Whether Raft has stored nothing that it must remember: no entry, no snapshot and no vote.
    pub(crate) fn is_blank(&self) -> bool {
        self.last_index == 0 && self.commit == 0 && !self.has_voted
    }

    /// Whether it ends with the entries for the first members of the cluster, which each of them writes itself.
    /// The first leader has the next term. A restored log has a snapshot after these entries, and that of a
    /// learner begins without any.
    pub(crate) fn has_only_founders(&self) -> bool {
        self.last_term == FIRST_TERM && self.snapshots.iter().all(|snapshot| snapshot.index == 0)
    }
}

/// Reads the log in `dir`. A torn write at its end isn't an error.
pub(crate) fn read(dir: &SafePath) -> Result<WalInfo, Error> {
    let files = files(dir)?;
    let mut reader = Reader::default();
    reader.info.complete_from = files.first().map_or(0, first_index);
    for (index, file) in files.iter().enumerate() {
        reader.read_file(file, index + 1 == files.len())?;
    }
    let mut info = reader.info;
    info.snapshots.retain(|snapshot| snapshot.index <= info.commit);
    Ok(info)
}

/// The cluster that a damaged log belongs to, from the newest file whose start is intact. Fails if there is no such
/// file, and one that can't be read may name the cluster.
pub(crate) fn find_cluster(dir: &SafePath) -> io::Result<Option<Id>> {
    let mut names = match dir.names() {
        Err(error) if is_absent(&error) => return Ok(None),
        names => names?,
    };
    names.retain(|name| name.to_str().and_then(numbers).is_some());
    names.sort_unstable();
    let mut unreadable = None;
    for name in names.iter().rev() {
        let mut reader = Reader {
            until_metadata: true,
            ..Reader::default()
        };
        match reader.read_file(&dir.join(name), false) {
            Ok(()) if reader.info.cluster_id.is_some() => return Ok(reader.info.cluster_id),
            Err(Error::Io(error)) if !is_absent(&error) => unreadable = Some(error),
            _ => {}
        }
    }
    unreadable.map_or(Ok(None), Err)
}

/// The log's files in their order.
fn files(dir: &SafePath) -> Result<Vec<SafePath>, Error> {
    let mut files = BTreeMap::new();
    for name in dir.names()? {
        if let Some((sequence, _)) = name.to_str().and_then(numbers) {
            files.insert(sequence, dir.join(&name));
        }
    }
    if files.is_empty() {
        return Err(Error::Empty);
    }
    // Doesn't count up to the last sequence number: a stray file can have any.
    if let Some((before, _)) = files
        .keys()
        .zip(files.keys().skip(1))
        .find(|(one, next)| *one + 1 != **next)
    {
        return Err(Error::Gap(format!("{:016x}-*.wal", before + 1)));
    }
    Ok(files.into_values().collect())
}

/// The sequence number in the name of a log file, and the index of its first entry.
fn numbers(name: &str) -> Option<(u64, u64)> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    let number = |hex| u64::from_str_radix(hex, 16).ok();
    Some((number(sequence)?, number(index)?))
}

fn first_index(file: &SafePath) -> u64 {
    let path = file.path();
    let name = path.file_name().and_then(|name| name.to_str());
    name.and_then(numbers).map_or(0, |(_, index)| index)
}

#[derive(Default)]
struct Reader {
    crc: u32,
    metadata: Option<Vec<u8>>,
    info: WalInfo,
    /// The current record with its padding.
    frame: Vec<u8>,
    /// Whether to stop after the metadata record.
    until_metadata: bool,
}

/// What the next frame is.
enum Frame {
    Record {
        padding: usize,
    },
    End,
    /// The file ends within the record.
    Torn,
    TooLong,
}

impl Reader {
    fn read_file(&mut self, path: &SafePath, is_last: bool) -> Result<(), Error> {
        let file = path.open()?;
        let len = file.metadata()?.len();
        let mut source = BufReader::with_capacity(256 << 10, file);
        let mut at = 0;
        let damaged = |at, what| {
            let name = path.path().file_name().unwrap_or_default().to_owned();
            Error::Damaged {
                file: name.to_string_lossy().into_owned(),
                at,
                what,
            }
        };
        while !(self.until_metadata && self.metadata.is_some()) {
            let padding = match self.read_frame(&mut source, at, len)? {
                Frame::Record { padding } => padding,
                Frame::End => return Ok(()),
                Frame::Torn if is_last => {
                    self.info.torn_tail = true;
                    return Ok(());
                }
                Frame::TooLong => return Err(damaged(at, "a record is longer than any that etcd writes")),
                Frame::Torn => return Err(damaged(at, "a record extends past the end of the file")),
            };
            let record = Record::decode(&self.frame[..self.frame.len() - padding]);
            let checked = match record {
                Ok(record) => self.add_record(&record),
                Err(_) => Err("a record can't be decoded"),
            };
            match checked {
                Ok(()) => at += 8 + self.frame.len() as u64,
                Err(_) if is_last && is_torn(&self.frame, at + 8) => {
                    self.info.torn_tail = true;
                    return Ok(());
                }
                Err(what) => return Err(damaged(at, what)),
            }
        }
        Ok(())
    }

    /// Reads the next frame into `self.frame`, padding included.
    fn read_frame(&mut self, source: &mut impl Read, at: u64, len: u64) -> Result<Frame, Error> {
        if at == len {
            return Ok(Frame::End);
        }
        if len - at < 8 {
            return Ok(Frame::Torn);
        }
        let mut field = [0; 8];
        source.read_exact(&mut field)?;
        let field = u64::from_le_bytes(field);
        if field == 0 {
            return Ok(Frame::End);
        }
        let record = field & (u64::MAX >> 8);
        let padding = if field >> 63 == 1 { field >> 56 & 0x7 } else { 0 };
        if record + padding > len - at - 8 {
            return Ok(Frame::Torn);
        }
        if record > MAX_RECORD_LEN {
            return Ok(Frame::TooLong);
        }
        let fits = usize::try_from(record + padding);
        let (Ok(fits), Ok(padding)) = (fits, usize::try_from(padding)) else {
            return Ok(Frame::Torn);
        };
        self.frame.resize(fits, 0);
        source.read_exact(&mut self.frame)?;
        Ok(Frame::Record { padding })
    }

    fn add_record(&mut self, record: &Record) -> Result<(), &'static str> {
        let data = record.data.as_deref().unwrap_or_default();
        if record.kind == record_type::CRC {
            if self.crc != 0 && record.crc != self.crc {
                return Err("checksum does not continue from the previous file");
            }
            self.crc = record.crc;
            return Ok(());
        }
        let crc = crc32c::crc32c_append(self.crc, data);
        if record.crc != crc {
            return Err("checksum does not match");
        }
        self.crc = crc;
        let info = &mut self.info;
        match record.kind {
            record_type::METADATA => {
                if self.metadata.as_deref().is_some_and(|before| before != data) {
                    return Err("metadata differs from that of the earlier files");
                }
                let metadata = Metadata::decode(data).map_err(|_| "metadata can't be decoded")?;
                self.metadata = Some(data.to_vec());
                info.member_id = Some(Id(metadata.node_id));
                info.cluster_id = Some(Id(metadata.cluster_id));
            }
            record_type::ENTRY => {
                let entry = Entry::decode(data).map_err(|_| "a Raft entry can't be decoded")?;
                if entry.index > info.last_index.saturating_add(1) {
                    info.complete_from = info.complete_from.max(entry.index);
                }
                if entry.index <= info.last_index {
                    // A new leader has replaced the end of the log.
                    info.member_updates.retain(|index, _| *index < entry.index);
                }
                if let Some(member) = updated_member(&entry) {
                    info.member_updates.insert(entry.index, member);
                }
                if is_v2_request(&entry) {
                    info.last_v2_request = Some(entry.index);
                }
                (info.last_index, info.last_term) = (entry.index, entry.term);
            }
            record_type::STATE => {
                let state = HardState::decode(data).map_err(|_| "the Raft state can't be decoded")?;
                info.commit = state.commit;
                info.has_voted |= state.vote != 0;
            }
            record_type::SNAPSHOT => {
                let snapshot = WalSnapshot::decode(data)
                    .map_err(|_| "the record of a Raft snapshot can't be decoded")?;
                info.snapshots.push(LogPosition {
                    term: snapshot.term,
                    index: snapshot.index,
                });
            }
            _ => return Err("a record has an unknown type"),
        }
        Ok(())
    }
}

/// The member with its new URLs, if the entry is that of a `MemberUpdate`.
fn updated_member(entry: &Entry) -> Option<StoredMember> {
    if entry.kind != ENTRY_CONF_CHANGE {
        return None;
    }
    let change = ConfChange::decode(entry.data()).ok();
    let update = change.filter(|change| change.kind == CONF_CHANGE_UPDATE_NODE)?;
    serde_json::from_slice(update.context()).ok()
}

/// etcd 3.5 itself publishes the attributes of members and the cluster's version with v2 requests, which don't count.
fn is_v2_request(entry: &Entry) -> bool {
    let decoded = V2Request::decode(entry.data()).ok();
    let Some(outer) = decoded.filter(|request| entry.kind == ENTRY_NORMAL && request.method.is_some()) else {
        return false;
    };
    let request = if outer.method().iter().all(u8::is_ascii_uppercase) {
        outer
    } else {
        V2Request::decode(outer.method()).unwrap_or_default()
    };
    let path = request.path();
    let is_of_cluster =
        path == b"/0/version" || (path.starts_with(b"/0/members/") && path.ends_with(b"/attributes"));
    request.method() != b"PUT" || !is_of_cluster
}

/// Whether a damaged record, which begins at offset `at`, was torn by a crash: then one of its sectors is
/// still zero.
fn is_torn(frame: &[u8], at: u64) -> bool {
    let mut rest = frame;
    let mut offset = at;
    while !rest.is_empty() {
        let to_boundary = usize::try_from(SECTOR - offset % SECTOR).unwrap_or(rest.len());
        let (sector, after) = rest.split_at(to_boundary.min(rest.len()));
        if sector.iter().all(|byte| *byte == 0) {
            return true;
        }
        offset += sector.len() as u64;
        rest = after;
    }
    false
}
