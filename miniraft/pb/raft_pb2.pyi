from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EntryKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NORMAL: _ClassVar[EntryKind]
    CONFIG_CHANGE: _ClassVar[EntryKind]
NORMAL: EntryKind
CONFIG_CHANGE: EntryKind

class Message(_message.Message):
    __slots__ = ("request_vote", "request_vote_reply", "heartbeat", "heartbeat_reply", "append_entries", "append_entries_reply", "append_entries_rejection", "commit_notice", "read_index", "read_index_reply", "transfer_leadership", "timeout_now", "forward_proposals", "forward_refusal", "progress_query", "progress_report", "forward_query", "forwards_missing", "handover", "recovery_request", "recovery_reply")
    REQUEST_VOTE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_VOTE_REPLY_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_REPLY_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_REPLY_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_REJECTION_FIELD_NUMBER: _ClassVar[int]
    COMMIT_NOTICE_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_FIELD_NUMBER: _ClassVar[int]
    READ_INDEX_REPLY_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_LEADERSHIP_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    FORWARD_PROPOSALS_FIELD_NUMBER: _ClassVar[int]
    FORWARD_REFUSAL_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_QUERY_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_REPORT_FIELD_NUMBER: _ClassVar[int]
    FORWARD_QUERY_FIELD_NUMBER: _ClassVar[int]
    FORWARDS_MISSING_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_REQUEST_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_REPLY_FIELD_NUMBER: _ClassVar[int]
    request_vote: RequestVote
    request_vote_reply: RequestVoteReply
    heartbeat: Heartbeat
    heartbeat_reply: HeartbeatReply
    append_entries: AppendEntries
    append_entries_reply: AppendEntriesReply
    append_entries_rejection: AppendEntriesRejection
    commit_notice: CommitNotice
    read_index: ReadIndex
    read_index_reply: ReadIndexReply
    transfer_leadership: TransferLeadership
    timeout_now: TimeoutNow
    forward_proposals: ForwardProposals
    forward_refusal: ForwardRefusal
    progress_query: ProgressQuery
    progress_report: ProgressReport
    forward_query: ForwardQuery
    forwards_missing: ForwardsMissing
    handover: Handover
    recovery_request: RecoveryRequest
    recovery_reply: RecoveryReply
    def __init__(self, request_vote: _Optional[_Union[RequestVote, _Mapping]] = ..., request_vote_reply: _Optional[_Union[RequestVoteReply, _Mapping]] = ..., heartbeat: _Optional[_Union[Heartbeat, _Mapping]] = ..., heartbeat_reply: _Optional[_Union[HeartbeatReply, _Mapping]] = ..., append_entries: _Optional[_Union[AppendEntries, _Mapping]] = ..., append_entries_reply: _Optional[_Union[AppendEntriesReply, _Mapping]] = ..., append_entries_rejection: _Optional[_Union[AppendEntriesRejection, _Mapping]] = ..., commit_notice: _Optional[_Union[CommitNotice, _Mapping]] = ..., read_index: _Optional[_Union[ReadIndex, _Mapping]] = ..., read_index_reply: _Optional[_Union[ReadIndexReply, _Mapping]] = ..., transfer_leadership: _Optional[_Union[TransferLeadership, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., forward_proposals: _Optional[_Union[ForwardProposals, _Mapping]] = ..., forward_refusal: _Optional[_Union[ForwardRefusal, _Mapping]] = ..., progress_query: _Optional[_Union[ProgressQuery, _Mapping]] = ..., progress_report: _Optional[_Union[ProgressReport, _Mapping]] = ..., forward_query: _Optional[_Union[ForwardQuery, _Mapping]] = ..., forwards_missing: _Optional[_Union[ForwardsMissing, _Mapping]] = ..., handover: _Optional[_Union[Handover, _Mapping]] = ..., recovery_request: _Optional[_Union[RecoveryRequest, _Mapping]] = ..., recovery_reply: _Optional[_Union[RecoveryReply, _Mapping]] = ...) -> None: ...

class RequestVote(_message.Message):
    __slots__ = ("term", "last_log_index", "last_log_term", "pre_vote", "is_transfer", "commit_index", "commit_term", "start_id", "saw_disconnect")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    IS_TRANSFER_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TERM_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    SAW_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    term: int
    last_log_index: int
    last_log_term: int
    pre_vote: bool
    is_transfer: bool
    commit_index: int
    commit_term: int
    start_id: int
    saw_disconnect: bool
    def __init__(self, term: _Optional[int] = ..., last_log_index: _Optional[int] = ..., last_log_term: _Optional[int] = ..., pre_vote: _Optional[bool] = ..., is_transfer: _Optional[bool] = ..., commit_index: _Optional[int] = ..., commit_term: _Optional[int] = ..., start_id: _Optional[int] = ..., saw_disconnect: _Optional[bool] = ...) -> None: ...

class RequestVoteReply(_message.Message):
    __slots__ = ("term", "vote_granted", "campaign_term", "pre_vote", "start_id", "refusal", "is_recovering", "commit_index", "commit_term")
    class Refusal(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[RequestVoteReply.Refusal]
        ALREADY_VOTED: _ClassVar[RequestVoteReply.Refusal]
        LOG_BEHIND: _ClassVar[RequestVoteReply.Refusal]
        LEADER_ALIVE: _ClassVar[RequestVoteReply.Refusal]
        TERM_BEHIND: _ClassVar[RequestVoteReply.Refusal]
    UNSPECIFIED: RequestVoteReply.Refusal
    ALREADY_VOTED: RequestVoteReply.Refusal
    LOG_BEHIND: RequestVoteReply.Refusal
    LEADER_ALIVE: RequestVoteReply.Refusal
    TERM_BEHIND: RequestVoteReply.Refusal
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTE_GRANTED_FIELD_NUMBER: _ClassVar[int]
    CAMPAIGN_TERM_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    IS_RECOVERING_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    vote_granted: bool
    campaign_term: int
    pre_vote: bool
    start_id: int
    refusal: RequestVoteReply.Refusal
    is_recovering: bool
    commit_index: int
    commit_term: int
    def __init__(self, term: _Optional[int] = ..., vote_granted: _Optional[bool] = ..., campaign_term: _Optional[int] = ..., pre_vote: _Optional[bool] = ..., start_id: _Optional[int] = ..., refusal: _Optional[_Union[RequestVoteReply.Refusal, str]] = ..., is_recovering: _Optional[bool] = ..., commit_index: _Optional[int] = ..., commit_term: _Optional[int] = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("term", "leader_commit", "read_round", "match_index", "match_term")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_COMMIT_FIELD_NUMBER: _ClassVar[int]
    READ_ROUND_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    MATCH_TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader_commit: int
    read_round: int
    match_index: int
    match_term: int
    def __init__(self, term: _Optional[int] = ..., leader_commit: _Optional[int] = ..., read_round: _Optional[int] = ..., match_index: _Optional[int] = ..., match_term: _Optional[int] = ...) -> None: ...

class HeartbeatReply(_message.Message):
    __slots__ = ("term", "read_round")
    TERM_FIELD_NUMBER: _ClassVar[int]
    READ_ROUND_FIELD_NUMBER: _ClassVar[int]
    term: int
    read_round: int
    def __init__(self, term: _Optional[int] = ..., read_round: _Optional[int] = ...) -> None: ...

class AppendEntries(_message.Message):
    __slots__ = ("term", "prev_log_index", "prev_log_term", "entries", "leader_commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    PREV_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LEADER_COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    prev_log_index: int
    prev_log_term: int
    entries: _containers.RepeatedCompositeFieldContainer[Entries]
    leader_commit: int
    def __init__(self, term: _Optional[int] = ..., prev_log_index: _Optional[int] = ..., prev_log_term: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[Entries, _Mapping]]] = ..., leader_commit: _Optional[int] = ...) -> None: ...

class Entries(_message.Message):
    __slots__ = ("term", "kind", "data")
    TERM_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    term: int
    kind: EntryKind
    data: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, term: _Optional[int] = ..., kind: _Optional[_Union[EntryKind, str]] = ..., data: _Optional[_Iterable[bytes]] = ...) -> None: ...

class AppendEntriesReply(_message.Message):
    __slots__ = ("term", "match_index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    match_index: int
    def __init__(self, term: _Optional[int] = ..., match_index: _Optional[int] = ...) -> None: ...

class AppendEntriesRejection(_message.Message):
    __slots__ = ("term", "prev_log_index", "reason", "hint_index", "hint_term")
    class Reason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[AppendEntriesRejection.Reason]
        TERM_BEHIND: _ClassVar[AppendEntriesRejection.Reason]
        LOG_MISMATCH: _ClassVar[AppendEntriesRejection.Reason]
    UNSPECIFIED: AppendEntriesRejection.Reason
    TERM_BEHIND: AppendEntriesRejection.Reason
    LOG_MISMATCH: AppendEntriesRejection.Reason
    TERM_FIELD_NUMBER: _ClassVar[int]
    PREV_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    HINT_INDEX_FIELD_NUMBER: _ClassVar[int]
    HINT_TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    prev_log_index: int
    reason: AppendEntriesRejection.Reason
    hint_index: int
    hint_term: int
    def __init__(self, term: _Optional[int] = ..., prev_log_index: _Optional[int] = ..., reason: _Optional[_Union[AppendEntriesRejection.Reason, str]] = ..., hint_index: _Optional[int] = ..., hint_term: _Optional[int] = ...) -> None: ...

class CommitNotice(_message.Message):
    __slots__ = ("term", "leader_commit", "commit_term")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_COMMIT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader_commit: int
    commit_term: int
    def __init__(self, term: _Optional[int] = ..., leader_commit: _Optional[int] = ..., commit_term: _Optional[int] = ...) -> None: ...

class ReadIndex(_message.Message):
    __slots__ = ("term", "context")
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    term: int
    context: int
    def __init__(self, term: _Optional[int] = ..., context: _Optional[int] = ...) -> None: ...

class ReadIndexReply(_message.Message):
    __slots__ = ("term", "context", "index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    context: int
    index: int
    def __init__(self, term: _Optional[int] = ..., context: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class TransferLeadership(_message.Message):
    __slots__ = ("term", "target")
    TERM_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    term: int
    target: int
    def __init__(self, term: _Optional[int] = ..., target: _Optional[int] = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class ForwardProposals(_message.Message):
    __slots__ = ("term", "previous", "number", "entries", "last_applied", "start_id")
    TERM_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LAST_APPLIED_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    term: int
    previous: int
    number: int
    entries: _containers.RepeatedCompositeFieldContainer[Entries]
    last_applied: int
    start_id: int
    def __init__(self, term: _Optional[int] = ..., previous: _Optional[int] = ..., number: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[Entries, _Mapping]]] = ..., last_applied: _Optional[int] = ..., start_id: _Optional[int] = ...) -> None: ...

class ForwardRefusal(_message.Message):
    __slots__ = ("term", "number", "accepted", "start_id")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    term: int
    number: int
    accepted: int
    start_id: int
    def __init__(self, term: _Optional[int] = ..., number: _Optional[int] = ..., accepted: _Optional[int] = ..., start_id: _Optional[int] = ...) -> None: ...

class ProgressQuery(_message.Message):
    __slots__ = ("term", "starved_ticks")
    TERM_FIELD_NUMBER: _ClassVar[int]
    STARVED_TICKS_FIELD_NUMBER: _ClassVar[int]
    term: int
    starved_ticks: int
    def __init__(self, term: _Optional[int] = ..., starved_ticks: _Optional[int] = ...) -> None: ...

class ProgressReport(_message.Message):
    __slots__ = ("term", "reception")
    class Reception(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        STARVED: _ClassVar[ProgressReport.Reception]
        RECEIVING: _ClassVar[ProgressReport.Reception]
        STORING: _ClassVar[ProgressReport.Reception]
    STARVED: ProgressReport.Reception
    RECEIVING: ProgressReport.Reception
    STORING: ProgressReport.Reception
    TERM_FIELD_NUMBER: _ClassVar[int]
    RECEPTION_FIELD_NUMBER: _ClassVar[int]
    term: int
    reception: ProgressReport.Reception
    def __init__(self, term: _Optional[int] = ..., reception: _Optional[_Union[ProgressReport.Reception, str]] = ...) -> None: ...

class ForwardQuery(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class ForwardsMissing(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class Handover(_message.Message):
    __slots__ = ("term", "count")
    TERM_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    term: int
    count: int
    def __init__(self, term: _Optional[int] = ..., count: _Optional[int] = ...) -> None: ...

class RecoveryRequest(_message.Message):
    __slots__ = ("term", "nonce")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    term: int
    nonce: int
    def __init__(self, term: _Optional[int] = ..., nonce: _Optional[int] = ...) -> None: ...

class RecoveryReply(_message.Message):
    __slots__ = ("term", "nonce", "barrier")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    term: int
    nonce: int
    barrier: int
    def __init__(self, term: _Optional[int] = ..., nonce: _Optional[int] = ..., barrier: _Optional[int] = ...) -> None: ...
