//! The cluster and the faults of a run, which depend only on its seed.

use std::{fmt, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use testkit::{
    disk::{FileSystem, Journal},
    proxy::LinkMode,
    s3_stub::S3Fault,
};

#[derive(Debug, Clone)]
pub(crate) struct FaultSchedule {
    pub(crate) seed: u64,
    pub(crate) size: usize,
    /// Minor version of etcd.
    pub(crate) etcd: &'static str,
    pub(crate) store: StoreKind,
    /// Whether the stewards use a real API server, which gets faults too. Otherwise they use the rig's, in memory.
    pub(crate) has_real_api: bool,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone)]
pub(crate) struct Step {
    /// Time since the step before.
    pub(crate) pause: Duration,
    pub(crate) fault: Fault,
}

/// A fault, or an action of a user. Members are given by ordinal.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Fault {
    KillMember(usize),
    KillEtcd(usize),
    KillSteward(usize),
    /// The processes of etcd's container are killed.
    KillLauncher(usize),
    /// The process is stopped for a while, and continues.
    PauseEtcd(usize, Duration),
    PauseSteward(usize, Duration),
    PauseLauncher(usize, Duration),
    KillAll,
    /// The processes die, and the volume loses what wasn't synced. Without a member, that happens to all at once.
    PowerLoss(Option<usize>, Journal),
    /// The volume is lost.
    Wipe(usize),
    /// Two of five volumes are lost.
    WipeTwo(usize, usize),
    /// The volume is put back to its state of a while ago.
    RollBack(usize, Duration),
    Corrupt(usize, DataPart),
    /// All volumes are lost, and the store may fail for a while when the backups are needed.
    LoseAll {
        store: Option<(StoreFault, Duration)>,
        /// Only the data directories are lost, and the stewards keep running with what they remember.
        keeps_stewards: bool,
    },
    /// The volume is full.
    FullDisk(usize, Duration),
    /// The network between a member and its peers.
    Network(usize, LinkMode, Duration),
    /// The store fails.
    Store(StoreFault, Duration),
    /// The upload of a full snapshot hangs, while the store works otherwise.
    StalledFullUpload,
    /// The store has the backups of another cluster instead of this one's, as with a wrong prefix.
    ReplaceBackups,
    /// The network between the stewards and the API server.
    Api(LinkMode, Duration),
    /// An EtcdMember is deleted.
    DeleteEtcdMember(usize),
    MoveLeader,
    Snapshot(usize),
    Defragment(usize),
    Compact(usize),
    /// An option of etcd changes.
    ChangeOption(u32),
    ScaleOut,
    /// After a scale-out, the first member gets back its volume from before.
    ScaleOutAndRollBack,
    /// The Etcd is created again over its old volumes, of which one may be lost.
    Recreate {
        lost: Option<usize>,
        /// For so long, the member without data runs alone.
        head_start: Duration,
    },
}

/// Kind of the backup store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreKind {
    Folder,
    /// A stub of S3.
    Server,
}

/// How a store fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreFault {
    /// Nobody answers.
    Unreachable,
    /// The network between the members and the store.
    Network(LinkMode),
    /// Wrong responses.
    Response(S3Fault),
}

/// The damaged part of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataPart {
    Page,
    MetaPage,
    WriteAheadLog,
}

impl Fault {
    /// Whether a member's data is lost or outdated after the step.
    pub(crate) fn loses_data(&self) -> bool {
        matches!(
            self,
            Self::Wipe(_)
                | Self::WipeTwo(..)
                | Self::RollBack(..)
                | Self::ScaleOutAndRollBack
                | Self::Corrupt(..)
                | Self::Recreate { lost: Some(_), .. }
                | Self::LoseAll { .. }
        )
    }
}

impl FaultSchedule {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let size = *[1, 3, 3, 3, 5].choose(&mut random).unwrap_or(&3);
        let mut schedule = Self {
            seed,
            size,
            etcd: ["3.5", "3.6", "3.7"].choose(&mut random).unwrap_or(&"3.6"),
            store: *[StoreKind::Folder, StoreKind::Server]
                .choose(&mut random)
                .unwrap_or(&StoreKind::Folder),
            has_real_api: random.random_bool(0.5),
            steps: Vec::new(),
        };
        let count = random.random_range(3..=6);
        let mut scaled = size == 5;
        while schedule.steps.len() < count {
            let fault = schedule.choose(&mut random);
            if matches!(fault, Fault::ScaleOut | Fault::ScaleOutAndRollBack) {
                if scaled {
                    continue;
                }
                scaled = true;
            }
            let pause = Duration::from_millis(random.random_range(200..4000));
            schedule.steps.push(Step { pause, fault });
        }
        if random.random_bool(0.5) {
            let member = random.random_bool(0.5).then(|| random.random_range(0..size));
            let journal = if random.random() {
                Journal::Lost
            } else {
                Journal::Committed
            };
            schedule.steps.push(Step {
                pause: Duration::from_millis(random.random_range(0..4000)),
                fault: Fault::PowerLoss(member, journal),
            });
        }
        schedule
    }

    /// The file system of a member whose volume will be full or lose power. The others have plain folders.
    pub(crate) fn file_system_of(&self, ordinal: usize) -> Option<FileSystem> {
        let needs_disk = self.steps.iter().any(|step| match step.fault {
            Fault::FullDisk(member, _) => member == ordinal,
            Fault::PowerLoss(member, _) => member.is_none_or(|member| member == ordinal),
            _ => false,
        });
        needs_disk.then_some(if self.seed.is_multiple_of(2) {
            FileSystem::Ext4
        } else {
            FileSystem::Xfs
        })
    }

    /// Whether etcd may find the volume of a member in a state that it panics on.
    pub(crate) fn damages_volume_of(&self, ordinal: usize) -> bool {
        self.steps.iter().any(|step| match step.fault {
            Fault::RollBack(member, _) | Fault::Corrupt(member, _) | Fault::FullDisk(member, _) => {
                member == ordinal
            }
            Fault::ScaleOutAndRollBack => ordinal == 0,
            _ => false,
        })
    }

    fn choose(&self, random: &mut StdRng) -> Fault {
        let size = self.size;
        let member = random.random_range(0..size);
        let other = (member + random.random_range(1..size.max(2))) % size;
        let duration = random_duration(random);
        match random.random_range(0..42) {
            1 if self.store == StoreKind::Server => Fault::StalledFullUpload,
            0 | 1 => Fault::KillMember(member),
            2 => Fault::KillLauncher(member),
            3 => Fault::ReplaceBackups,
            4 => Fault::KillSteward(member),
            5 => Fault::PauseLauncher(member, duration),
            6 => Fault::PauseEtcd(member, duration),
            7 => Fault::PauseSteward(member, duration),
            8 => Fault::KillAll,
            9..=11 if size > 1 => Fault::Wipe(member),
            12 if size == 5 => Fault::WipeTwo(member, other),
            13 | 14 if size > 1 => Fault::RollBack(member, duration),
            15 | 16 if size > 1 => {
                let part = [DataPart::Page, DataPart::MetaPage, DataPart::WriteAheadLog].choose(random);
                Fault::Corrupt(member, part.copied().unwrap_or(DataPart::Page))
            }
            17..=19 => Fault::LoseAll {
                store: random
                    .random_bool(0.5)
                    .then(|| (self.choose_read_fault(random), duration)),
                keeps_stewards: self.steps.len() % 2 == 1,
            },
            20..=22 if size > 1 => Fault::Network(member, random_link_mode(random), duration),
            23..=26 => Fault::Store(self.choose_store_fault(random), duration),
            27 if size > 1 => Fault::MoveLeader,
            28 => Fault::Snapshot(member),
            29 => Fault::Defragment(member),
            30 => Fault::Compact(member),
            31 => Fault::ChangeOption(random.random_range(100..100_000)),
            32 if self.steps.len() % 2 == 1 => Fault::ScaleOutAndRollBack,
            32 => Fault::ScaleOut,
            33 | 34 => Fault::Recreate {
                lost: (size > 1 && random.random_bool(0.5)).then_some(member),
                head_start: duration.saturating_sub(Duration::from_secs(2)),
            },
            35..=37 => Fault::FullDisk(member, Duration::from_secs(3) + duration),
            38 | 39 if self.has_real_api => Fault::Api(random_link_mode(random), duration),
            40 | 41 if self.has_real_api => Fault::DeleteEtcdMember(member),
            _ => Fault::KillEtcd(member),
        }
    }

    /// A fault that is visible to everybody who reads the store.
    fn choose_read_fault(&self, random: &mut StdRng) -> StoreFault {
        if self.store == StoreKind::Folder {
            return StoreFault::Unreachable;
        }
        let answers = [
            S3Fault::Unavailable,
            S3Fault::TruncatedBody,
            S3Fault::TruncatedListing,
            S3Fault::EndlessListing,
            S3Fault::SlowBody,
            S3Fault::Redirect,
            S3Fault::ClockSkew,
        ]
        .map(StoreFault::Response);
        let network = [
            StoreFault::Unreachable,
            StoreFault::Network(random_link_mode(random)),
        ];
        let all = [&answers[..], &network[..]].concat();
        all.choose(random).copied().unwrap_or(StoreFault::Unreachable)
    }

    /// Any fault of the store.
    fn choose_store_fault(&self, random: &mut StdRng) -> StoreFault {
        let uploads = [
            S3Fault::PartialUploadError,
            S3Fault::PartialUploadOverwrite,
            S3Fault::PartialUploadSuccess,
            S3Fault::PartialUploadHidden,
            S3Fault::PartialUploadUndeletable,
            S3Fault::StaleListing,
        ];
        if self.store == StoreKind::Folder || random.random_bool(0.5) {
            return self.choose_read_fault(random);
        }
        let answer = uploads.choose(random).copied();
        StoreFault::Response(answer.unwrap_or(S3Fault::PartialUploadError))
    }
}

fn random_duration(random: &mut StdRng) -> Duration {
    Duration::from_millis(random.random_range(500..8000))
}

fn random_link_mode(random: &mut StdRng) -> LinkMode {
    let slow = LinkMode::Slow(Duration::from_millis(random.random_range(20..1500)));
    let modes = [
        slow,
        LinkMode::StallInbound,
        LinkMode::StallOutbound,
        LinkMode::Cut,
    ];
    modes.choose(random).copied().unwrap_or(LinkMode::Cut)
}

impl fmt::Display for FaultSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "seed {}: {} of etcd {}, backups in a {:?}, EtcdMembers in {}",
            self.seed,
            self.size,
            self.etcd,
            self.store,
            if self.has_real_api {
                "kube-apiserver"
            } else {
                "memory"
            }
        )?;
        for step in &self.steps {
            writeln!(f, "  after {:?}: {:?}", step.pause, step.fault)?;
        }
        Ok(())
    }
}
