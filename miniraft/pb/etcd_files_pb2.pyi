from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Record(_message.Message):
    __slots__ = ("kind", "crc", "data")
    KIND_FIELD_NUMBER: _ClassVar[int]
    CRC_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    kind: int
    crc: int
    data: bytes
    def __init__(self, kind: _Optional[int] = ..., crc: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Owner(_message.Message):
    __slots__ = ("member_id", "cluster_id")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    cluster_id: int
    def __init__(self, member_id: _Optional[int] = ..., cluster_id: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("kind", "term", "index", "data")
    KIND_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    kind: int
    term: int
    index: int
    data: bytes
    def __init__(self, kind: _Optional[int] = ..., term: _Optional[int] = ..., index: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class HardState(_message.Message):
    __slots__ = ("term", "vote", "commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    vote: int
    commit: int
    def __init__(self, term: _Optional[int] = ..., vote: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class Configuration(_message.Message):
    __slots__ = ("voters", "learners")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[int]
    learners: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, voters: _Optional[_Iterable[int]] = ..., learners: _Optional[_Iterable[int]] = ...) -> None: ...

class Marker(_message.Message):
    __slots__ = ("index", "term", "configuration")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    configuration: Configuration
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., configuration: _Optional[_Union[Configuration, _Mapping]] = ...) -> None: ...

class SnapFile(_message.Message):
    __slots__ = ("crc", "snapshot")
    CRC_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    crc: int
    snapshot: bytes
    def __init__(self, crc: _Optional[int] = ..., snapshot: _Optional[bytes] = ...) -> None: ...

class Snapshot(_message.Message):
    __slots__ = ("v2_store", "metadata")
    class Metadata(_message.Message):
        __slots__ = ("configuration", "index", "term")
        CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
        INDEX_FIELD_NUMBER: _ClassVar[int]
        TERM_FIELD_NUMBER: _ClassVar[int]
        configuration: Configuration
        index: int
        term: int
        def __init__(self, configuration: _Optional[_Union[Configuration, _Mapping]] = ..., index: _Optional[int] = ..., term: _Optional[int] = ...) -> None: ...
    V2_STORE_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    v2_store: bytes
    metadata: Snapshot.Metadata
    def __init__(self, v2_store: _Optional[bytes] = ..., metadata: _Optional[_Union[Snapshot.Metadata, _Mapping]] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("kind", "member_id", "member")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        ADD_VOTER: _ClassVar[Change.Kind]
        REMOVE: _ClassVar[Change.Kind]
        UPDATE: _ClassVar[Change.Kind]
        ADD_LEARNER: _ClassVar[Change.Kind]
    ADD_VOTER: Change.Kind
    REMOVE: Change.Kind
    UPDATE: Change.Kind
    ADD_LEARNER: Change.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    kind: Change.Kind
    member_id: int
    member: bytes
    def __init__(self, kind: _Optional[_Union[Change.Kind, str]] = ..., member_id: _Optional[int] = ..., member: _Optional[bytes] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("header", "v2", "range", "put", "delete_range", "txn", "compact", "lease_grant", "lease_revoke", "alarm", "lease_checkpoint", "auth_enable", "auth_disable", "authenticate", "auth_status", "user_add", "user_delete", "user_get", "user_change_password", "user_grant_role", "user_revoke_role", "user_list", "role_list", "role_add", "role_delete", "role_get", "role_grant_permission", "role_revoke_permission", "cluster_version", "publication", "downgrade", "downgrade_test")
    class Header(_message.Message):
        __slots__ = ("id", "username", "auth_revision")
        ID_FIELD_NUMBER: _ClassVar[int]
        USERNAME_FIELD_NUMBER: _ClassVar[int]
        AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
        id: int
        username: str
        auth_revision: int
        def __init__(self, id: _Optional[int] = ..., username: _Optional[str] = ..., auth_revision: _Optional[int] = ...) -> None: ...
    class Publication(_message.Message):
        __slots__ = ("member_id", "attributes")
        class Attributes(_message.Message):
            __slots__ = ("name", "client_urls")
            NAME_FIELD_NUMBER: _ClassVar[int]
            CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
            name: str
            client_urls: _containers.RepeatedScalarFieldContainer[str]
            def __init__(self, name: _Optional[str] = ..., client_urls: _Optional[_Iterable[str]] = ...) -> None: ...
        MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
        ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
        member_id: int
        attributes: Request.Publication.Attributes
        def __init__(self, member_id: _Optional[int] = ..., attributes: _Optional[_Union[Request.Publication.Attributes, _Mapping]] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    V2_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    LEASE_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    AUTH_ENABLE_FIELD_NUMBER: _ClassVar[int]
    AUTH_DISABLE_FIELD_NUMBER: _ClassVar[int]
    AUTHENTICATE_FIELD_NUMBER: _ClassVar[int]
    AUTH_STATUS_FIELD_NUMBER: _ClassVar[int]
    USER_ADD_FIELD_NUMBER: _ClassVar[int]
    USER_DELETE_FIELD_NUMBER: _ClassVar[int]
    USER_GET_FIELD_NUMBER: _ClassVar[int]
    USER_CHANGE_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    USER_GRANT_ROLE_FIELD_NUMBER: _ClassVar[int]
    USER_REVOKE_ROLE_FIELD_NUMBER: _ClassVar[int]
    USER_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_ADD_FIELD_NUMBER: _ClassVar[int]
    ROLE_DELETE_FIELD_NUMBER: _ClassVar[int]
    ROLE_GET_FIELD_NUMBER: _ClassVar[int]
    ROLE_GRANT_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_REVOKE_PERMISSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    PUBLICATION_FIELD_NUMBER: _ClassVar[int]
    DOWNGRADE_FIELD_NUMBER: _ClassVar[int]
    DOWNGRADE_TEST_FIELD_NUMBER: _ClassVar[int]
    header: Request.Header
    v2: bytes
    range: bytes
    put: bytes
    delete_range: bytes
    txn: bytes
    compact: bytes
    lease_grant: bytes
    lease_revoke: bytes
    alarm: bytes
    lease_checkpoint: bytes
    auth_enable: bytes
    auth_disable: bytes
    authenticate: bytes
    auth_status: bytes
    user_add: bytes
    user_delete: bytes
    user_get: bytes
    user_change_password: bytes
    user_grant_role: bytes
    user_revoke_role: bytes
    user_list: bytes
    role_list: bytes
    role_add: bytes
    role_delete: bytes
    role_get: bytes
    role_grant_permission: bytes
    role_revoke_permission: bytes
    cluster_version: bytes
    publication: Request.Publication
    downgrade: bytes
    downgrade_test: bytes
    def __init__(self, header: _Optional[_Union[Request.Header, _Mapping]] = ..., v2: _Optional[bytes] = ..., range: _Optional[bytes] = ..., put: _Optional[bytes] = ..., delete_range: _Optional[bytes] = ..., txn: _Optional[bytes] = ..., compact: _Optional[bytes] = ..., lease_grant: _Optional[bytes] = ..., lease_revoke: _Optional[bytes] = ..., alarm: _Optional[bytes] = ..., lease_checkpoint: _Optional[bytes] = ..., auth_enable: _Optional[bytes] = ..., auth_disable: _Optional[bytes] = ..., authenticate: _Optional[bytes] = ..., auth_status: _Optional[bytes] = ..., user_add: _Optional[bytes] = ..., user_delete: _Optional[bytes] = ..., user_get: _Optional[bytes] = ..., user_change_password: _Optional[bytes] = ..., user_grant_role: _Optional[bytes] = ..., user_revoke_role: _Optional[bytes] = ..., user_list: _Optional[bytes] = ..., role_list: _Optional[bytes] = ..., role_add: _Optional[bytes] = ..., role_delete: _Optional[bytes] = ..., role_get: _Optional[bytes] = ..., role_grant_permission: _Optional[bytes] = ..., role_revoke_permission: _Optional[bytes] = ..., cluster_version: _Optional[bytes] = ..., publication: _Optional[_Union[Request.Publication, _Mapping]] = ..., downgrade: _Optional[bytes] = ..., downgrade_test: _Optional[bytes] = ...) -> None: ...

class V2Request(_message.Message):
    __slots__ = ("method", "path", "value")
    METHOD_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    method: bytes
    path: bytes
    value: bytes
    def __init__(self, method: _Optional[bytes] = ..., path: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...
