//! The supported requests of Kafka's protocol, and the error codes of responses.

use std::ops::RangeInclusive;

/// Kinds of requests, with Kafka's API keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i16)]
pub enum Api {
    Produce = 0,
    Fetch = 1,
    ListOffsets = 2,
    Metadata = 3,
    OffsetCommit = 8,
    OffsetFetch = 9,
    FindCoordinator = 10,
    JoinGroup = 11,
    Heartbeat = 12,
    LeaveGroup = 13,
    SyncGroup = 14,
    DescribeGroups = 15,
    ListGroups = 16,
    /// Kafka's name for it is ApiVersions.
    Versions = 18,
    CreateTopics = 19,
    DeleteTopics = 20,
    InitProducerId = 22,
    AddPartitionsToTxn = 24,
    AddOffsetsToTxn = 25,
    EndTxn = 26,
    TxnOffsetCommit = 28,
    DescribeConfigs = 32,
    CreatePartitions = 37,
    DeleteGroups = 42,
}

/// The supported requests, with their versions.
///
/// Versions end where Kafka's flexible encoding begins, with two exceptions. Only OffsetFetch 7 can ask to wait for open transactions. Only
/// Metadata 10 tells a topic from a deleted one of the same name. The group requests end before static members (`group.instance.id`), which
/// the broker does not have.
pub const SUPPORTED: &[(Api, RangeInclusive<i16>)] = &[
    (Api::Produce, 3..=8),
    (Api::Fetch, 4..=11),
    (Api::ListOffsets, 1..=5),
    (Api::Metadata, 0..=10),
    (Api::OffsetCommit, 2..=6),
    (Api::OffsetFetch, 1..=7),
    (Api::FindCoordinator, 0..=2),
    (Api::JoinGroup, 0..=4),
    (Api::Heartbeat, 0..=2),
    (Api::LeaveGroup, 0..=2),
    (Api::SyncGroup, 0..=2),
    (Api::DescribeGroups, 0..=3),
    (Api::ListGroups, 0..=2),
    (Api::Versions, 0..=2),
    (Api::CreateTopics, 0..=4),
    (Api::DeleteTopics, 0..=3),
    (Api::InitProducerId, 0..=1),
    (Api::AddPartitionsToTxn, 0..=2),
    (Api::AddOffsetsToTxn, 0..=2),
    (Api::EndTxn, 0..=2),
    (Api::TxnOffsetCommit, 0..=2),
    (Api::DescribeConfigs, 0..=3),
    (Api::CreatePartitions, 0..=1),
    (Api::DeleteGroups, 0..=1),
];

impl Api {
    /// Finds a request by its API key, with its supported versions; none if the broker does not know it.
    pub fn find(key: i16) -> Option<(Api, &'static RangeInclusive<i16>)> {
        SUPPORTED.iter().find(|(api, _)| *api as i16 == key).map(|(api, versions)| (*api, versions))
    }

    pub fn is_flexible(self, version: i16) -> bool {
        match self {
            Api::OffsetFetch => version >= 6,
            Api::Metadata => version >= 9,
            _ => false,
        }
    }
}

/// Error codes of the broker's responses, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i16)]
pub enum ErrorCode {
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    InvalidTopic = 17,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidRequest = 42,
    UnsupportedForMessageFormat = 43,
    OutOfOrderSequence = 45,
    /// Also for a fenced producer: these request versions have no separate code for it.
    InvalidProducerEpoch = 47,
    InvalidTransactionState = 48,
    InvalidProducerIdMapping = 49,
    InvalidTransactionTimeout = 50,
    OperationNotAttempted = 55,
    StorageError = 56,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    GroupMaxSizeReached = 81,
    InvalidRecord = 87,
    UnstableOffsetCommit = 88,
}

/// Result of an operation that the broker may refuse.
pub type ApiResult<T> = Result<T, ErrorCode>;

/// The error code in a response: 0 for success.
pub fn code<T>(result: &ApiResult<T>) -> i16 {
    result.as_ref().err().map_or(0, |code| *code as i16)
}

/// Header of a request, and its sender.
pub struct Request<'a> {
    pub version: i16,
    pub client_id: String,
    pub client_host: &'a str,
}
