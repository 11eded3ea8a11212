from miniraft.pb import observer_pb2 as _observer_pb2
from miniraft.pb import raft_pb2 as _raft_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Batch(_message.Message):
    __slots__ = ("hello", "messages", "sent_at_ns")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_NS_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    messages: _containers.RepeatedCompositeFieldContainer[_raft_pb2.Message]
    sent_at_ns: int
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., messages: _Optional[_Iterable[_Union[_raft_pb2.Message, _Mapping]]] = ..., sent_at_ns: _Optional[int] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("cluster_id", "member_id", "receiver_id", "server_version", "member_name", "peer_urls", "call_key", "introduction", "public_key", "accepts_bulk_messages", "protocol")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_ID_FIELD_NUMBER: _ClassVar[int]
    SERVER_VERSION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    CALL_KEY_FIELD_NUMBER: _ClassVar[int]
    INTRODUCTION_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEY_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_BULK_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    receiver_id: int
    server_version: str
    member_name: str
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    call_key: bytes
    introduction: Introduction
    public_key: bytes
    accepts_bulk_messages: bool
    protocol: int
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., receiver_id: _Optional[int] = ..., server_version: _Optional[str] = ..., member_name: _Optional[str] = ..., peer_urls: _Optional[_Iterable[str]] = ..., call_key: _Optional[bytes] = ..., introduction: _Optional[_Union[Introduction, _Mapping]] = ..., public_key: _Optional[bytes] = ..., accepts_bulk_messages: _Optional[bool] = ..., protocol: _Optional[int] = ...) -> None: ...

class Introduction(_message.Message):
    __slots__ = ("cluster_id", "member_id", "name", "directory_id", "lineage", "is_established", "last_index", "has_leader", "records", "is_receiver_removed", "expected_id", "is_catching_up", "log", "has_other_entries", "held_index")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_ID_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    IS_ESTABLISHED_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    HAS_LEADER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    IS_RECEIVER_REMOVED_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_ID_FIELD_NUMBER: _ClassVar[int]
    IS_CATCHING_UP_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    HAS_OTHER_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    HELD_INDEX_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    name: str
    directory_id: int
    lineage: int
    is_established: bool
    last_index: int
    has_leader: bool
    records: _containers.RepeatedCompositeFieldContainer[MemberRecord]
    is_receiver_removed: bool
    expected_id: int
    is_catching_up: bool
    log: LogSummary
    has_other_entries: bool
    held_index: int
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., name: _Optional[str] = ..., directory_id: _Optional[int] = ..., lineage: _Optional[int] = ..., is_established: _Optional[bool] = ..., last_index: _Optional[int] = ..., has_leader: _Optional[bool] = ..., records: _Optional[_Iterable[_Union[MemberRecord, _Mapping]]] = ..., is_receiver_removed: _Optional[bool] = ..., expected_id: _Optional[int] = ..., is_catching_up: _Optional[bool] = ..., log: _Optional[_Union[LogSummary, _Mapping]] = ..., has_other_entries: _Optional[bool] = ..., held_index: _Optional[int] = ...) -> None: ...

class LogSummary(_message.Message):
    __slots__ = ("term", "commit_index", "commit_term", "is_alone", "fingerprints")
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TERM_FIELD_NUMBER: _ClassVar[int]
    IS_ALONE_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINTS_FIELD_NUMBER: _ClassVar[int]
    term: int
    commit_index: int
    commit_term: int
    is_alone: bool
    fingerprints: _containers.RepeatedCompositeFieldContainer[EntryFingerprint]
    def __init__(self, term: _Optional[int] = ..., commit_index: _Optional[int] = ..., commit_term: _Optional[int] = ..., is_alone: _Optional[bool] = ..., fingerprints: _Optional[_Iterable[_Union[EntryFingerprint, _Mapping]]] = ...) -> None: ...

class EntryFingerprint(_message.Message):
    __slots__ = ("entry_index", "term", "checksum")
    ENTRY_INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    entry_index: int
    term: int
    checksum: int
    def __init__(self, entry_index: _Optional[int] = ..., term: _Optional[int] = ..., checksum: _Optional[int] = ...) -> None: ...

class MemberRecord(_message.Message):
    __slots__ = ("member_id", "has_run", "directory_id", "held_index")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    HAS_RUN_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_ID_FIELD_NUMBER: _ClassVar[int]
    HELD_INDEX_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    has_run: bool
    directory_id: int
    held_index: int
    def __init__(self, member_id: _Optional[int] = ..., has_run: _Optional[bool] = ..., directory_id: _Optional[int] = ..., held_index: _Optional[int] = ...) -> None: ...

class MessageStreamReply(_message.Message):
    __slots__ = ("hello", "echo_sent_at_ns")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    ECHO_SENT_AT_NS_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    echo_sent_at_ns: int
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., echo_sent_at_ns: _Optional[int] = ...) -> None: ...

class ConfigState(_message.Message):
    __slots__ = ("voters", "learners")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[int]
    learners: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, voters: _Optional[_Iterable[int]] = ..., learners: _Optional[_Iterable[int]] = ...) -> None: ...

class SnapshotMetadata(_message.Message):
    __slots__ = ("index", "term", "config")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    config: ConfigState
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., config: _Optional[_Union[ConfigState, _Mapping]] = ...) -> None: ...

class SnapshotChunk(_message.Message):
    __slots__ = ("hello", "term", "snapshot", "total_bytes", "data", "sha256")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    term: int
    snapshot: SnapshotMetadata
    total_bytes: int
    data: bytes
    sha256: bytes
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., term: _Optional[int] = ..., snapshot: _Optional[_Union[SnapshotMetadata, _Mapping]] = ..., total_bytes: _Optional[int] = ..., data: _Optional[bytes] = ..., sha256: _Optional[bytes] = ...) -> None: ...

class InstallSnapshotReply(_message.Message):
    __slots__ = ("is_durable",)
    IS_DURABLE_FIELD_NUMBER: _ClassVar[int]
    is_durable: bool
    def __init__(self, is_durable: _Optional[bool] = ...) -> None: ...

class DescribeRequest(_message.Message):
    __slots__ = ("member_name", "peer_urls")
    MEMBER_NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    member_name: str
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, member_name: _Optional[str] = ..., peer_urls: _Optional[_Iterable[str]] = ...) -> None: ...

class MemberDescription(_message.Message):
    __slots__ = ("id", "name", "peer_urls", "client_urls", "is_learner", "incarnation", "held_index")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    HELD_INDEX_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    is_learner: bool
    incarnation: int
    held_index: int
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., peer_urls: _Optional[_Iterable[str]] = ..., client_urls: _Optional[_Iterable[str]] = ..., is_learner: _Optional[bool] = ..., incarnation: _Optional[int] = ..., held_index: _Optional[int] = ...) -> None: ...

class DescribeReply(_message.Message):
    __slots__ = ("bootstrapped", "cluster_id", "member_id", "member_name", "server_version", "cluster_version", "leader_id", "term", "members", "introduction", "is_empty", "applied_index", "wanted_members", "removed_ids", "start_id")
    BOOTSTRAPPED_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_NAME_FIELD_NUMBER: _ClassVar[int]
    SERVER_VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    INTRODUCTION_FIELD_NUMBER: _ClassVar[int]
    IS_EMPTY_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    WANTED_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_IDS_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    bootstrapped: bool
    cluster_id: int
    member_id: int
    member_name: str
    server_version: str
    cluster_version: str
    leader_id: int
    term: int
    members: _containers.RepeatedCompositeFieldContainer[MemberDescription]
    introduction: Introduction
    is_empty: bool
    applied_index: int
    wanted_members: str
    removed_ids: _containers.RepeatedScalarFieldContainer[int]
    start_id: bytes
    def __init__(self, bootstrapped: _Optional[bool] = ..., cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., member_name: _Optional[str] = ..., server_version: _Optional[str] = ..., cluster_version: _Optional[str] = ..., leader_id: _Optional[int] = ..., term: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberDescription, _Mapping]]] = ..., introduction: _Optional[_Union[Introduction, _Mapping]] = ..., is_empty: _Optional[bool] = ..., applied_index: _Optional[int] = ..., wanted_members: _Optional[str] = ..., removed_ids: _Optional[_Iterable[int]] = ..., start_id: _Optional[bytes] = ...) -> None: ...

class ConfirmRequest(_message.Message):
    __slots__ = ("call_key",)
    CALL_KEY_FIELD_NUMBER: _ClassVar[int]
    call_key: bytes
    def __init__(self, call_key: _Optional[bytes] = ...) -> None: ...

class ConfirmReply(_message.Message):
    __slots__ = ("is_own",)
    IS_OWN_FIELD_NUMBER: _ClassVar[int]
    is_own: bool
    def __init__(self, is_own: _Optional[bool] = ...) -> None: ...

class ProveRequest(_message.Message):
    __slots__ = ("challenge",)
    CHALLENGE_FIELD_NUMBER: _ClassVar[int]
    challenge: bytes
    def __init__(self, challenge: _Optional[bytes] = ...) -> None: ...

class ProveReply(_message.Message):
    __slots__ = ("signature",)
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    signature: bytes
    def __init__(self, signature: _Optional[bytes] = ...) -> None: ...

class LeaseQuestion(_message.Message):
    __slots__ = ("lease_ids", "renew", "at_once", "only_extend", "skip_expired")
    LEASE_IDS_FIELD_NUMBER: _ClassVar[int]
    RENEW_FIELD_NUMBER: _ClassVar[int]
    AT_ONCE_FIELD_NUMBER: _ClassVar[int]
    ONLY_EXTEND_FIELD_NUMBER: _ClassVar[int]
    SKIP_EXPIRED_FIELD_NUMBER: _ClassVar[int]
    lease_ids: _containers.RepeatedScalarFieldContainer[int]
    renew: bool
    at_once: bool
    only_extend: bool
    skip_expired: bool
    def __init__(self, lease_ids: _Optional[_Iterable[int]] = ..., renew: _Optional[bool] = ..., at_once: _Optional[bool] = ..., only_extend: _Optional[bool] = ..., skip_expired: _Optional[bool] = ...) -> None: ...

class LeaseTimes(_message.Message):
    __slots__ = ("granted_ttl", "remaining_ttl", "awaits_entry")
    GRANTED_TTL_FIELD_NUMBER: _ClassVar[int]
    REMAINING_TTL_FIELD_NUMBER: _ClassVar[int]
    AWAITS_ENTRY_FIELD_NUMBER: _ClassVar[int]
    granted_ttl: int
    remaining_ttl: int
    awaits_entry: bool
    def __init__(self, granted_ttl: _Optional[int] = ..., remaining_ttl: _Optional[int] = ..., awaits_entry: _Optional[bool] = ...) -> None: ...

class LeaseAnswer(_message.Message):
    __slots__ = ("leases", "error_code", "error")
    LEASES_FIELD_NUMBER: _ClassVar[int]
    ERROR_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    leases: _containers.RepeatedCompositeFieldContainer[LeaseTimes]
    error_code: int
    error: str
    def __init__(self, leases: _Optional[_Iterable[_Union[LeaseTimes, _Mapping]]] = ..., error_code: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class LearnerQuestion(_message.Message):
    __slots__ = ("member_id",)
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    def __init__(self, member_id: _Optional[int] = ...) -> None: ...

class LearnerAnswer(_message.Message):
    __slots__ = ("error_code", "error")
    ERROR_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    error_code: int
    error: str
    def __init__(self, error_code: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class HashQuestion(_message.Message):
    __slots__ = ("revision", "committed_index", "wants_testimony", "notice")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_INDEX_FIELD_NUMBER: _ClassVar[int]
    WANTS_TESTIMONY_FIELD_NUMBER: _ClassVar[int]
    NOTICE_FIELD_NUMBER: _ClassVar[int]
    revision: int
    committed_index: int
    wants_testimony: bool
    notice: HashNotice
    def __init__(self, revision: _Optional[int] = ..., committed_index: _Optional[int] = ..., wants_testimony: _Optional[bool] = ..., notice: _Optional[_Union[HashNotice, _Mapping]] = ...) -> None: ...

class HashNotice(_message.Message):
    __slots__ = ("sender", "majority", "is_proven", "revision", "keyspace_id")
    SENDER_FIELD_NUMBER: _ClassVar[int]
    MAJORITY_FIELD_NUMBER: _ClassVar[int]
    IS_PROVEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    sender: int
    majority: _containers.RepeatedScalarFieldContainer[int]
    is_proven: bool
    revision: int
    keyspace_id: int
    def __init__(self, sender: _Optional[int] = ..., majority: _Optional[_Iterable[int]] = ..., is_proven: _Optional[bool] = ..., revision: _Optional[int] = ..., keyspace_id: _Optional[int] = ...) -> None: ...

class HashTestimony(_message.Message):
    __slots__ = ("users_hash", "leases_hash", "alarms_hash", "applied_index", "committed_index", "is_witness", "copied_to", "standing", "keyspace_id", "rights_hash")
    USERS_HASH_FIELD_NUMBER: _ClassVar[int]
    LEASES_HASH_FIELD_NUMBER: _ClassVar[int]
    ALARMS_HASH_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_INDEX_FIELD_NUMBER: _ClassVar[int]
    IS_WITNESS_FIELD_NUMBER: _ClassVar[int]
    COPIED_TO_FIELD_NUMBER: _ClassVar[int]
    STANDING_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_ID_FIELD_NUMBER: _ClassVar[int]
    RIGHTS_HASH_FIELD_NUMBER: _ClassVar[int]
    users_hash: int
    leases_hash: int
    alarms_hash: int
    applied_index: int
    committed_index: int
    is_witness: bool
    copied_to: _containers.RepeatedScalarFieldContainer[int]
    standing: int
    keyspace_id: int
    rights_hash: int
    def __init__(self, users_hash: _Optional[int] = ..., leases_hash: _Optional[int] = ..., alarms_hash: _Optional[int] = ..., applied_index: _Optional[int] = ..., committed_index: _Optional[int] = ..., is_witness: _Optional[bool] = ..., copied_to: _Optional[_Iterable[int]] = ..., standing: _Optional[int] = ..., keyspace_id: _Optional[int] = ..., rights_hash: _Optional[int] = ...) -> None: ...

class HashAnswer(_message.Message):
    __slots__ = ("hash", "compact_revision", "hash_revision", "error_code", "error", "testimony")
    HASH_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    HASH_REVISION_FIELD_NUMBER: _ClassVar[int]
    ERROR_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TESTIMONY_FIELD_NUMBER: _ClassVar[int]
    hash: int
    compact_revision: int
    hash_revision: int
    error_code: int
    error: str
    testimony: HashTestimony
    def __init__(self, hash: _Optional[int] = ..., compact_revision: _Optional[int] = ..., hash_revision: _Optional[int] = ..., error_code: _Optional[int] = ..., error: _Optional[str] = ..., testimony: _Optional[_Union[HashTestimony, _Mapping]] = ...) -> None: ...

class KeyspaceQuestion(_message.Message):
    __slots__ = ("member_id",)
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    def __init__(self, member_id: _Optional[int] = ...) -> None: ...

class KeyspaceAnswer(_message.Message):
    __slots__ = ("error",)
    ERROR_FIELD_NUMBER: _ClassVar[int]
    error: str
    def __init__(self, error: _Optional[str] = ...) -> None: ...

class SpaceQuestion(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SpaceAnswer(_message.Message):
    __slots__ = ("leader", "applied_index", "trouble", "is_due", "is_busy", "has_room")
    LEADER_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    IS_DUE_FIELD_NUMBER: _ClassVar[int]
    IS_BUSY_FIELD_NUMBER: _ClassVar[int]
    HAS_ROOM_FIELD_NUMBER: _ClassVar[int]
    leader: int
    applied_index: int
    trouble: str
    is_due: bool
    is_busy: bool
    has_room: bool
    def __init__(self, leader: _Optional[int] = ..., applied_index: _Optional[int] = ..., trouble: _Optional[str] = ..., is_due: _Optional[bool] = ..., is_busy: _Optional[bool] = ..., has_room: _Optional[bool] = ...) -> None: ...
