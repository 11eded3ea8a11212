from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FOLLOWER: _ClassVar[Role]
    PRE_CANDIDATE: _ClassVar[Role]
    CANDIDATE: _ClassVar[Role]
    LEADER: _ClassVar[Role]

class Refusal(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NONE: _ClassVar[Refusal]
    ALREADY_VOTED: _ClassVar[Refusal]
    LOG_BEHIND: _ClassVar[Refusal]
    LEADER_ALIVE: _ClassVar[Refusal]
    TERM_BEHIND: _ClassVar[Refusal]
    LOG_MISMATCH: _ClassVar[Refusal]
    NOT_A_VOTER: _ClassVar[Refusal]
    RECOVERING: _ClassVar[Refusal]
FOLLOWER: Role
PRE_CANDIDATE: Role
CANDIDATE: Role
LEADER: Role
NONE: Refusal
ALREADY_VOTED: Refusal
LOG_BEHIND: Refusal
LEADER_ALIVE: Refusal
TERM_BEHIND: Refusal
LOG_MISMATCH: Refusal
NOT_A_VOTER: Refusal
RECOVERING: Refusal

class ObserveRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ObserveResponse(_message.Message):
    __slots__ = ("state", "events", "missed_events")
    STATE_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    MISSED_EVENTS_FIELD_NUMBER: _ClassVar[int]
    state: State
    events: _containers.RepeatedCompositeFieldContainer[Event]
    missed_events: int
    def __init__(self, state: _Optional[_Union[State, _Mapping]] = ..., events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., missed_events: _Optional[int] = ...) -> None: ...

class CutRequest(_message.Message):
    __slots__ = ("members",)
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, members: _Optional[_Iterable[int]] = ...) -> None: ...

class CutResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SampleRequest(_message.Message):
    __slots__ = ("duration_ms", "depth")
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    duration_ms: int
    depth: int
    def __init__(self, duration_ms: _Optional[int] = ..., depth: _Optional[int] = ...) -> None: ...

class SampleResponse(_message.Message):
    __slots__ = ("cluster_id", "member_id", "members", "duration_ms", "clients", "prefixes", "watches")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    duration_ms: int
    clients: _containers.RepeatedCompositeFieldContainer[Traffic]
    prefixes: _containers.RepeatedCompositeFieldContainer[Traffic]
    watches: _containers.RepeatedCompositeFieldContainer[Traffic]
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., duration_ms: _Optional[int] = ..., clients: _Optional[_Iterable[_Union[Traffic, _Mapping]]] = ..., prefixes: _Optional[_Iterable[_Union[Traffic, _Mapping]]] = ..., watches: _Optional[_Iterable[_Union[Traffic, _Mapping]]] = ...) -> None: ...

class Traffic(_message.Message):
    __slots__ = ("host", "user", "agent", "prefix", "is_rest", "counts", "connections", "busiest_port")
    HOST_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IS_REST_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    BUSIEST_PORT_FIELD_NUMBER: _ClassVar[int]
    host: str
    user: str
    agent: str
    prefix: bytes
    is_rest: bool
    counts: Counts
    connections: int
    busiest_port: int
    def __init__(self, host: _Optional[str] = ..., user: _Optional[str] = ..., agent: _Optional[str] = ..., prefix: _Optional[bytes] = ..., is_rest: _Optional[bool] = ..., counts: _Optional[_Union[Counts, _Mapping]] = ..., connections: _Optional[int] = ..., busiest_port: _Optional[int] = ...) -> None: ...

class Counts(_message.Message):
    __slots__ = ("requests", "writes", "errors", "received_bytes", "sent_bytes", "watches")
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    requests: int
    writes: int
    errors: int
    received_bytes: int
    sent_bytes: int
    watches: int
    def __init__(self, requests: _Optional[int] = ..., writes: _Optional[int] = ..., errors: _Optional[int] = ..., received_bytes: _Optional[int] = ..., sent_bytes: _Optional[int] = ..., watches: _Optional[int] = ...) -> None: ...

class State(_message.Message):
    __slots__ = ("uptime_us", "start_id", "cluster_id", "member_id", "name", "lineage", "role", "term", "leader", "voted_for", "election_timer", "commit_index", "applied_index", "log", "last_index", "revision", "db_size_bytes", "errors", "members", "allows_partitions")
    UPTIME_US_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    VOTED_FOR_FIELD_NUMBER: _ClassVar[int]
    ELECTION_TIMER_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DB_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    ALLOWS_PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    uptime_us: int
    start_id: int
    cluster_id: int
    member_id: int
    name: str
    lineage: str
    role: Role
    term: int
    leader: int
    voted_for: int
    election_timer: Timer
    commit_index: int
    applied_index: int
    log: _containers.RepeatedCompositeFieldContainer[Entry]
    last_index: int
    revision: int
    db_size_bytes: int
    errors: _containers.RepeatedScalarFieldContainer[str]
    members: _containers.RepeatedCompositeFieldContainer[Member]
    allows_partitions: bool
    def __init__(self, uptime_us: _Optional[int] = ..., start_id: _Optional[int] = ..., cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., name: _Optional[str] = ..., lineage: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., term: _Optional[int] = ..., leader: _Optional[int] = ..., voted_for: _Optional[int] = ..., election_timer: _Optional[_Union[Timer, _Mapping]] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., log: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., last_index: _Optional[int] = ..., revision: _Optional[int] = ..., db_size_bytes: _Optional[int] = ..., errors: _Optional[_Iterable[str]] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., allows_partitions: _Optional[bool] = ...) -> None: ...

class Timer(_message.Message):
    __slots__ = ("remaining_ms", "length_ms")
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    LENGTH_MS_FIELD_NUMBER: _ClassVar[int]
    remaining_ms: int
    length_ms: int
    def __init__(self, remaining_ms: _Optional[int] = ..., length_ms: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("index", "term", "operation", "key", "origin", "is_range")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    IS_RANGE_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    operation: str
    key: bytes
    origin: int
    is_range: bool
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., operation: _Optional[str] = ..., key: _Optional[bytes] = ..., origin: _Optional[int] = ..., is_range: _Optional[bool] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("id", "name", "peer_urls", "client_urls", "is_learner", "is_cut", "silence_ms", "match_index")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_URLS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    IS_CUT_FIELD_NUMBER: _ClassVar[int]
    SILENCE_MS_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    peer_urls: _containers.RepeatedScalarFieldContainer[str]
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    is_learner: bool
    is_cut: bool
    silence_ms: int
    match_index: int
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., peer_urls: _Optional[_Iterable[str]] = ..., client_urls: _Optional[_Iterable[str]] = ..., is_learner: _Optional[bool] = ..., is_cut: _Optional[bool] = ..., silence_ms: _Optional[int] = ..., match_index: _Optional[int] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("uptime_us", "term", "election_started", "vote_cast", "vote_received", "leader_elected", "leader_changed", "stepped_down", "log_truncated", "snapshot_needed", "transfer_started", "transfer_aborted", "membership_changed")
    UPTIME_US_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    ELECTION_STARTED_FIELD_NUMBER: _ClassVar[int]
    VOTE_CAST_FIELD_NUMBER: _ClassVar[int]
    VOTE_RECEIVED_FIELD_NUMBER: _ClassVar[int]
    LEADER_ELECTED_FIELD_NUMBER: _ClassVar[int]
    LEADER_CHANGED_FIELD_NUMBER: _ClassVar[int]
    STEPPED_DOWN_FIELD_NUMBER: _ClassVar[int]
    LOG_TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_NEEDED_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_STARTED_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_ABORTED_FIELD_NUMBER: _ClassVar[int]
    MEMBERSHIP_CHANGED_FIELD_NUMBER: _ClassVar[int]
    uptime_us: int
    term: int
    election_started: ElectionStarted
    vote_cast: VoteCast
    vote_received: VoteReceived
    leader_elected: LeaderElected
    leader_changed: LeaderChanged
    stepped_down: SteppedDown
    log_truncated: LogTruncated
    snapshot_needed: SnapshotNeeded
    transfer_started: TransferStarted
    transfer_aborted: TransferAborted
    membership_changed: MembershipChanged
    def __init__(self, uptime_us: _Optional[int] = ..., term: _Optional[int] = ..., election_started: _Optional[_Union[ElectionStarted, _Mapping]] = ..., vote_cast: _Optional[_Union[VoteCast, _Mapping]] = ..., vote_received: _Optional[_Union[VoteReceived, _Mapping]] = ..., leader_elected: _Optional[_Union[LeaderElected, _Mapping]] = ..., leader_changed: _Optional[_Union[LeaderChanged, _Mapping]] = ..., stepped_down: _Optional[_Union[SteppedDown, _Mapping]] = ..., log_truncated: _Optional[_Union[LogTruncated, _Mapping]] = ..., snapshot_needed: _Optional[_Union[SnapshotNeeded, _Mapping]] = ..., transfer_started: _Optional[_Union[TransferStarted, _Mapping]] = ..., transfer_aborted: _Optional[_Union[TransferAborted, _Mapping]] = ..., membership_changed: _Optional[_Union[MembershipChanged, _Mapping]] = ...) -> None: ...

class ElectionStarted(_message.Message):
    __slots__ = ("pre_vote", "silence_ms", "reason")
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    SILENCE_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    pre_vote: bool
    silence_ms: int
    reason: str
    def __init__(self, pre_vote: _Optional[bool] = ..., silence_ms: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class VoteCast(_message.Message):
    __slots__ = ("candidate", "granted", "pre_vote", "refusal")
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    candidate: int
    granted: bool
    pre_vote: bool
    refusal: Refusal
    def __init__(self, candidate: _Optional[int] = ..., granted: _Optional[bool] = ..., pre_vote: _Optional[bool] = ..., refusal: _Optional[_Union[Refusal, str]] = ...) -> None: ...

class VoteReceived(_message.Message):
    __slots__ = ("voter", "granted", "pre_vote", "refusal", "granted_count", "rejected_count", "quorum")
    VOTER_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    GRANTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    REJECTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    voter: int
    granted: bool
    pre_vote: bool
    refusal: Refusal
    granted_count: int
    rejected_count: int
    quorum: int
    def __init__(self, voter: _Optional[int] = ..., granted: _Optional[bool] = ..., pre_vote: _Optional[bool] = ..., refusal: _Optional[_Union[Refusal, str]] = ..., granted_count: _Optional[int] = ..., rejected_count: _Optional[int] = ..., quorum: _Optional[int] = ...) -> None: ...

class LeaderElected(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LeaderChanged(_message.Message):
    __slots__ = ("leader", "previous_leader")
    LEADER_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_LEADER_FIELD_NUMBER: _ClassVar[int]
    leader: int
    previous_leader: int
    def __init__(self, leader: _Optional[int] = ..., previous_leader: _Optional[int] = ...) -> None: ...

class SteppedDown(_message.Message):
    __slots__ = ("role", "reason")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    role: Role
    reason: str
    def __init__(self, role: _Optional[_Union[Role, str]] = ..., reason: _Optional[str] = ...) -> None: ...

class LogTruncated(_message.Message):
    __slots__ = ("first_index", "last_index")
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    first_index: int
    last_index: int
    def __init__(self, first_index: _Optional[int] = ..., last_index: _Optional[int] = ...) -> None: ...

class SnapshotNeeded(_message.Message):
    __slots__ = ("follower", "follower_next_index", "first_index")
    FOLLOWER_FIELD_NUMBER: _ClassVar[int]
    FOLLOWER_NEXT_INDEX_FIELD_NUMBER: _ClassVar[int]
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    follower: int
    follower_next_index: int
    first_index: int
    def __init__(self, follower: _Optional[int] = ..., follower_next_index: _Optional[int] = ..., first_index: _Optional[int] = ...) -> None: ...

class TransferStarted(_message.Message):
    __slots__ = ("target", "stalled_ms")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    STALLED_MS_FIELD_NUMBER: _ClassVar[int]
    target: int
    stalled_ms: int
    def __init__(self, target: _Optional[int] = ..., stalled_ms: _Optional[int] = ...) -> None: ...

class TransferAborted(_message.Message):
    __slots__ = ("target",)
    TARGET_FIELD_NUMBER: _ClassVar[int]
    target: int
    def __init__(self, target: _Optional[int] = ...) -> None: ...

class MembershipChanged(_message.Message):
    __slots__ = ("change", "member", "index")
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    change: str
    member: int
    index: int
    def __init__(self, change: _Optional[str] = ..., member: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...
