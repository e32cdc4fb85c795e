//! The exact causes of errors, each with the stable id under which `ottla error` explains it.
//!
//! The ids are listed here and not in the command line, because HTTP responses and the broker's
//! log show them too. Code matches on the names, never on the ids.

macro_rules! reasons {
    ($($name:ident = $id:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason {
            $($name,)*
        }

        impl Reason {
            pub fn id(self) -> &'static str {
                match self {
                    $(Self::$name => $id,)*
                }
            }
        }
    };
}

reasons! {
    // Requests and connections.
    InvalidArgument = "E1001",
    InvalidSecurityConfig = "E1003",
    ConnectFailed = "E1101",
    EncodeFailed = "E1102",
    UnsupportedApi = "E1103",
    MalformedResponse = "E1104",
    ConnectionLost = "E1105",
    UnknownBroker = "E1106",
    BrokerNotReady = "E1604",
    TlsFailed = "E1801",
    LoginFailed = "E1810",
    UserExists = "E1820",
    UnknownSecurityEntry = "E1821",
    // Topics and groups.
    BrokerError = "E1200",
    UnknownTopicOrPartition = "E1204",
    TopicExists = "E1205",
    NotAuthorized = "E1206",
    TimedOut = "E1207",
    InvalidReplicationFactor = "E1208",
    UnknownGroup = "E1209",
    GroupNotEmpty = "E1210",
    GroupSubscribed = "E1211",
    GroupProtocolMismatch = "E1212",
    NoCommittedOffset = "E1213",
    InvalidSetting = "E1214",
    NoDeletedTopic = "E1235",
    RecordNotAcquired = "E1236",
    // Nodes.
    UnknownNode = "E1231",
    NodeChangeRefused = "E1232",
    StaleMove = "E1232",
    // Records and transactions.
    UnknownTransaction = "E1219",
    NoLeader = "E1301",
    CorruptBatch = "E1305",
    BatchBuildFailed = "E1306",
    ProducerFenced = "E1308",
    // The state of a topic.
    CutOutsideWindow = "E1701",
    CutOutOfRange = "E1702",
    StateUnavailable = "E1703",
    StateUnsupported = "E1704",
    StateRebuildFailed = "E1705",
    EventsRemoved = "E1706",
    InvalidEvent = "E1707",
    InvalidCut = "E1720",
    KeyAbsent = "E1721",
    PositionLost = "E1728",
    TransactionOpen = "E1729",
    KeyWrittenSincePlan = "E1760",
    PlanChanged = "E1761",
    WriterUnknown = "E1763",
    TopicIsCopy = "E1764",
    SourceDiffers = "E1765",
    KeyTooLarge = "E1770",
    WrongKeyForm = "E1783",
    // Mirrors.
    SourceBatchCorrupt = "E2001",
    SourceFormatTooOld = "E2002",
    SourceEndsEarlier = "E2003",
    MirrorEndMismatch = "E2004",
    MirrorWriteRefused = "E2005",
    // Links.
    LinksUnsupported = "E2010",
    UnknownLink = "E2011",
    LinkExists = "E2012",
    LinkToSelf = "E2013",
    LinkTopicInUse = "E2014",
    LinkTopicDiverged = "E2015",
    LinkNotFollowing = "E2016",
    LinkLagging = "E2017",
    LinkTimedOut = "E2018",
    LinkSourceUnreachable = "E2019",
    LinkStopped = "E2020",
    LogMoved = "E2030",
    WritesNotStopped = "E2031",
    ReturnRefused = "E2032",
    SourceWritten = "E2033",
    // Archives and backups.
    InvalidArchiveUrl = "E2040",
    StoreFailed = "E2041",
    StoreAccessDenied = "E2042",
    NoArchive = "E2043",
    ForeignArchive = "E2044",
    ArchiveTooNew = "E2045",
    ArchiveDamaged = "E2046",
    LogTruncatedBelowArchive = "E2047",
    BackupIncomplete = "E2048",
    BackupUnsupported = "E2049",
    NothingToBackUp = "E2050",
    ArchiveMarkerMissing = "E2060",
    ArchiveNotStarted = "E2061",
    PartitionNotArchived = "E2062",
    TopicsNotArchived = "E2063",
    ArchiveMissedRecords = "E2064",
    TakeOverFailed = "E2200",
    // Restores, and reads from an archive.
    NothingToRestore = "E2065",
    NoBackupAtTime = "E2066",
    RestoreTopicExists = "E2067",
    RestoreGroupActive = "E2068",
    RestoreRecordsMissing = "E2069",
    RestoreTopicChanged = "E2075",
    AttachRefused = "E2212",
    AmbiguousBranch = "E2204",
    UnknownBranch = "E2205",
    BranchInUse = "E2206",
    ArchiveInConflict = "E2207",
    RepairIncomplete = "E2208",
    RepairRefused = "E2209",
    StateNotArchived = "E2090",
    UnknownArchivedTopic = "E2091",
    TooFewPartitions = "E2093",
    // Tables.
    NoTable = "E2110",
    TableDamaged = "E2111",
    TableConflict = "E2112",
    // This cause has its own name only because another broker may have the marker.
    TableMarkerMissing = "E2112",
    TableRowsFailed = "E2113",
}
