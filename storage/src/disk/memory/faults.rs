//! The memory disk's fault model: injected errors, the crash point, and the effect of a power
//! failure on each unsynced change. It also holds the operation counter and the trace hash.

use std::io::{self, IoSlice};

/// The operations an error can be injected into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    /// Opening an existing file. It is not a crash point and is not traced.
    Open,
    Write,
    Preallocate,
    Truncate,
    Sync,
    SyncDir,
    Rename,
    Remove,
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedError {
    NoSpace,
    Io,
    ReadOnly,
    PermissionDenied,
    TooManyOpenFiles,
    OutOfMemory,
}

/// Makes matching operations fail: the first `skip` of them succeed, and the next `count` fail.
#[derive(Clone, Debug)]
pub struct Injection {
    pub operation: Operation,
    /// Restricts the injection to paths that contain this string. A file is matched by the path it
    /// was opened with.
    pub path_contains: String,
    pub skip: u64,
    pub count: u64,
    pub error: InjectedError,
}

impl Injection {
    /// Returns an injection that fails every operation of this kind, on any path.
    pub fn always(operation: Operation, error: InjectedError) -> Injection {
        Injection {
            operation,
            path_contains: String::new(),
            skip: 0,
            count: u64::MAX,
            error,
        }
    }

    /// Returns an injection that fails the next operation of this kind, on any path.
    pub fn once(operation: Operation, error: InjectedError) -> Injection {
        Injection {
            count: 1,
            ..Injection::always(operation, error)
        }
    }

    pub fn on(mut self, path_contains: &str) -> Injection {
        self.path_contains = path_contains.to_owned();
        self
    }

    pub fn skip(mut self, skip: u64) -> Injection {
        self.skip = skip;
        self
    }
}

/// The kind of crash to simulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// kill -9: the kernel keeps running, so written data is neither lost nor synced.
    Process,
    /// Power loss; everything that was not synced is gone.
    PowerLossOfAllUnsynced,
    /// Power loss. The seed determines which unsynced changes survive and how they are torn.
    PowerLoss { seed: u64 },
}

/// The effect of a crash on one unsynced change.
pub(super) enum CrashEffect {
    Keep,
    Drop,
    /// Each piece of `unit` bytes survives at random.
    Tear {
        unit: usize,
        coin: Rng,
    },
    /// The file's new length survives, its data reads as zeroes.
    Grow,
}

enum Profile {
    DropAll,
    KeepAll,
    /// Changes before a sequence number survive and the one at it is torn, as with an ordered file
    /// system journal.
    Prefix {
        cut: u64,
    },
    /// Each change survives or is lost independently.
    Any,
}

pub(super) struct CrashPlan {
    profile: Profile,
    tear_unit: usize,
    rng: Rng,
}

impl CrashPlan {
    /// Returns the plan for a crash, or `None` if nothing is lost. `operations` is the number of
    /// changes so far.
    pub(super) fn new(crash: Crash, operations: u64) -> Option<CrashPlan> {
        match crash {
            Crash::Process => None,
            Crash::PowerLossOfAllUnsynced => Some(CrashPlan {
                profile: Profile::DropAll,
                tear_unit: 1,
                rng: Rng(0),
            }),
            Crash::PowerLoss { seed } => {
                let mut rng = Rng(seed);
                let profile = match rng.below(6) {
                    0 => Profile::DropAll,
                    1 => Profile::KeepAll,
                    // Prefer a boundary among the latest changes, because older changes are usually
                    // synced.
                    2 | 3 => {
                        let back = rng.below(operations.clamp(1, 32));
                        Profile::Prefix {
                            cut: operations.saturating_sub(back),
                        }
                    }
                    _ => Profile::Any,
                };
                let tear_unit = [512, 4096, 1][rng.below(3) as usize];
                Some(CrashPlan {
                    profile,
                    tear_unit,
                    rng,
                })
            }
        }
    }

    pub(super) fn effect(&mut self, sequence: u64) -> CrashEffect {
        match self.profile {
            Profile::DropAll => CrashEffect::Drop,
            Profile::KeepAll => CrashEffect::Keep,
            Profile::Prefix { cut } if sequence < cut => CrashEffect::Keep,
            Profile::Prefix { cut } if sequence > cut => CrashEffect::Drop,
            Profile::Prefix { .. } => self.tear(),
            Profile::Any => match self.rng.below(4) {
                0 => CrashEffect::Keep,
                1 => CrashEffect::Drop,
                2 => CrashEffect::Grow,
                _ => self.tear(),
            },
        }
    }

    /// Decides whether a change to a name survives. Such a change cannot be torn.
    pub(super) fn survives(&mut self, sequence: u64) -> bool {
        match self.effect(sequence) {
            CrashEffect::Keep => true,
            CrashEffect::Drop | CrashEffect::Grow => false,
            CrashEffect::Tear { mut coin, .. } => coin.flip(),
        }
    }

    fn tear(&mut self) -> CrashEffect {
        CrashEffect::Tear {
            unit: self.tear_unit,
            coin: Rng(self.rng.next()),
        }
    }
}

#[derive(Default)]
pub(super) struct Faults {
    rng: Rng,
    pub(super) operations: u64,
    halt_at: Option<u64>,
    pub(super) halted: bool,
    pub(super) injections: Vec<Injection>,
    pub(super) read_only: bool,
    pub(super) capacity_bytes: Option<u64>,
    pub(super) trace_hash: u64,
}

impl Faults {
    pub(super) fn new(seed: u64) -> Faults {
        Faults {
            rng: Rng(seed),
            trace_hash: FNV_OFFSET,
            ..Faults::default()
        }
    }

    /// Counts one modifying operation and returns its sequence number, unless a fault fails it.
    pub(super) fn begin(
        &mut self,
        operation: Operation,
        path: &str,
        parts: &[IoSlice<'_>],
    ) -> io::Result<u64> {
        if self.halted || self.halt_at.is_some_and(|at| self.operations >= at) {
            self.halted = true;
            return Err(crashed_error());
        }
        self.operations += 1;
        self.trace(operation as u8, path, parts);
        if self.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        self.injected(operation, path)?;
        Ok(self.operations)
    }

    /// Traces a read and applies injected errors. Reads are not crash points, because they do not
    /// change the disk.
    pub(super) fn begin_read(&mut self, path: &str) -> io::Result<()> {
        if self.halted {
            return Err(crashed_error());
        }
        self.trace(Operation::Read as u8, path, &[]);
        self.injected(Operation::Read, path)
    }

    pub(super) fn begin_open(&mut self, path: &str) -> io::Result<()> {
        self.injected(Operation::Open, path)
    }

    fn injected(&mut self, operation: Operation, path: &str) -> io::Result<()> {
        for injection in &mut self.injections {
            if injection.operation != operation || !path.contains(&injection.path_contains) {
                continue;
            }
            if injection.skip > 0 {
                injection.skip -= 1;
            } else if injection.count > 0 {
                injection.count -= 1;
                return Err(injection.error.to_io_error());
            }
        }
        Ok(())
    }

    pub(super) fn restart(&mut self) {
        self.halt_at = None;
        self.halted = false;
        self.injections.clear();
    }

    pub(super) fn failed_sync_plan(&mut self) -> CrashPlan {
        CrashPlan {
            profile: Profile::Any,
            tear_unit: 4096,
            rng: Rng(self.rng.next()),
        }
    }

    pub(super) fn halt_after(&mut self, count: u64) {
        self.halt_at = Some(self.operations + count);
    }

    pub(super) fn trace(&mut self, tag: u8, path: &str, parts: &[IoSlice<'_>]) {
        let content = parts
            .iter()
            .fold(0, |crc, part| crc32c::crc32c_append(crc, part));
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let fields = [content.to_le_bytes(), (len as u32).to_le_bytes()];
        for byte in [tag]
            .iter()
            .chain(path.as_bytes())
            .chain(fields.as_flattened())
        {
            self.trace_hash = (self.trace_hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
        }
    }
}

impl InjectedError {
    fn to_io_error(self) -> io::Error {
        use rustix::io::Errno;
        match self {
            InjectedError::NoSpace => Errno::NOSPC,
            InjectedError::Io => Errno::IO,
            InjectedError::ReadOnly => Errno::ROFS,
            InjectedError::PermissionDenied => Errno::ACCESS,
            InjectedError::TooManyOpenFiles => Errno::MFILE,
            InjectedError::OutOfMemory => Errno::NOMEM,
        }
        .into()
    }
}

/// Returns the error for an operation of a crashed process.
pub(super) fn crashed_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::BrokenPipe,
        "the simulated process has crashed",
    )
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// SplitMix64, implemented here because a seed must produce the same sequence in every release.
#[derive(Default)]
pub(super) struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub(super) fn flip(&mut self) -> bool {
        self.below(2) == 0
    }
}
