from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class KeyValue(_message.Message):
    __slots__ = ("key", "value", "create_revision", "mod_revision", "version", "lease")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., create_revision: _Optional[int] = ..., mod_revision: _Optional[int] = ..., version: _Optional[int] = ..., lease: _Optional[int] = ...) -> None: ...

class KvCommand(_message.Message):
    __slots__ = ("put", "delete_range", "txn", "range", "lease_grant", "lease_revoke", "compact", "deny", "cas", "delete", "scope")
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    DENY_FIELD_NUMBER: _ClassVar[int]
    CAS_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    put: KvPut
    delete_range: KvDeleteRange
    txn: KvTxn
    range: KvRange
    lease_grant: KvLeaseGrant
    lease_revoke: KvLeaseRevoke
    compact: KvCompact
    deny: KvDeny
    cas: KvCompareAndSwap
    delete: KvDelete
    scope: bytes
    def __init__(self, put: _Optional[_Union[KvPut, _Mapping]] = ..., delete_range: _Optional[_Union[KvDeleteRange, _Mapping]] = ..., txn: _Optional[_Union[KvTxn, _Mapping]] = ..., range: _Optional[_Union[KvRange, _Mapping]] = ..., lease_grant: _Optional[_Union[KvLeaseGrant, _Mapping]] = ..., lease_revoke: _Optional[_Union[KvLeaseRevoke, _Mapping]] = ..., compact: _Optional[_Union[KvCompact, _Mapping]] = ..., deny: _Optional[_Union[KvDeny, _Mapping]] = ..., cas: _Optional[_Union[KvCompareAndSwap, _Mapping]] = ..., delete: _Optional[_Union[KvDelete, _Mapping]] = ..., scope: _Optional[bytes] = ...) -> None: ...

class KvPut(_message.Message):
    __slots__ = ("key", "value", "prev_kv", "lease", "ignore_value", "ignore_lease")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    PREV_KV_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    IGNORE_VALUE_FIELD_NUMBER: _ClassVar[int]
    IGNORE_LEASE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    prev_kv: bool
    lease: int
    ignore_value: bool
    ignore_lease: bool
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., prev_kv: _Optional[bool] = ..., lease: _Optional[int] = ..., ignore_value: _Optional[bool] = ..., ignore_lease: _Optional[bool] = ...) -> None: ...

class KvCompact(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class KvDeny(_message.Message):
    __slots__ = ("names", "allow")
    NAMES_FIELD_NUMBER: _ClassVar[int]
    ALLOW_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    allow: bool
    def __init__(self, names: _Optional[_Iterable[str]] = ..., allow: _Optional[bool] = ...) -> None: ...

class KvDeleteRange(_message.Message):
    __slots__ = ("key", "range_end", "prefix", "prev_kv", "in_steps", "max_mod_revision")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    PREV_KV_FIELD_NUMBER: _ClassVar[int]
    IN_STEPS_FIELD_NUMBER: _ClassVar[int]
    MAX_MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    prefix: bool
    prev_kv: bool
    in_steps: bool
    max_mod_revision: int
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., prefix: _Optional[bool] = ..., prev_kv: _Optional[bool] = ..., in_steps: _Optional[bool] = ..., max_mod_revision: _Optional[int] = ...) -> None: ...

class KvTxn(_message.Message):
    __slots__ = ("compare", "success", "failure")
    COMPARE_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    compare: _containers.RepeatedCompositeFieldContainer[KvCompare]
    success: _containers.RepeatedCompositeFieldContainer[KvCommand]
    failure: _containers.RepeatedCompositeFieldContainer[KvCommand]
    def __init__(self, compare: _Optional[_Iterable[_Union[KvCompare, _Mapping]]] = ..., success: _Optional[_Iterable[_Union[KvCommand, _Mapping]]] = ..., failure: _Optional[_Iterable[_Union[KvCommand, _Mapping]]] = ...) -> None: ...

class KvCompare(_message.Message):
    __slots__ = ("key", "range_end", "prefix", "relation", "version", "create_revision", "mod_revision", "value", "lease")
    class Relation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        EQUAL: _ClassVar[KvCompare.Relation]
        GREATER: _ClassVar[KvCompare.Relation]
        LESS: _ClassVar[KvCompare.Relation]
        NOT_EQUAL: _ClassVar[KvCompare.Relation]
    EQUAL: KvCompare.Relation
    GREATER: KvCompare.Relation
    LESS: KvCompare.Relation
    NOT_EQUAL: KvCompare.Relation
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RELATION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    prefix: bool
    relation: KvCompare.Relation
    version: int
    create_revision: int
    mod_revision: int
    value: bytes
    lease: int
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., prefix: _Optional[bool] = ..., relation: _Optional[_Union[KvCompare.Relation, str]] = ..., version: _Optional[int] = ..., create_revision: _Optional[int] = ..., mod_revision: _Optional[int] = ..., value: _Optional[bytes] = ..., lease: _Optional[int] = ...) -> None: ...

class KvLeaseGrant(_message.Message):
    __slots__ = ("id", "ttl")
    ID_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    id: int
    ttl: int
    def __init__(self, id: _Optional[int] = ..., ttl: _Optional[int] = ...) -> None: ...

class KvLeaseRevoke(_message.Message):
    __slots__ = ("id", "term")
    ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    id: int
    term: int
    def __init__(self, id: _Optional[int] = ..., term: _Optional[int] = ...) -> None: ...

class KvDelete(_message.Message):
    __slots__ = ("key", "prev_kv")
    KEY_FIELD_NUMBER: _ClassVar[int]
    PREV_KV_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    prev_kv: bool
    def __init__(self, key: _Optional[bytes] = ..., prev_kv: _Optional[bool] = ...) -> None: ...

class KvCompareAndSwap(_message.Message):
    __slots__ = ("key", "absent", "mod_revision", "value", "present", "put", "delete")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    absent: bool
    mod_revision: int
    value: bytes
    present: bool
    put: bytes
    delete: bool
    def __init__(self, key: _Optional[bytes] = ..., absent: _Optional[bool] = ..., mod_revision: _Optional[int] = ..., value: _Optional[bytes] = ..., present: _Optional[bool] = ..., put: _Optional[bytes] = ..., delete: _Optional[bool] = ...) -> None: ...

class KvResult(_message.Message):
    __slots__ = ("revision", "succeeded", "deleted", "prev", "parts", "range", "more", "denied", "next")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    PREV_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    DENIED_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    succeeded: bool
    deleted: int
    prev: _containers.RepeatedCompositeFieldContainer[KeyValue]
    parts: _containers.RepeatedCompositeFieldContainer[KvResult]
    range: KvQueryResult
    more: bool
    denied: _containers.RepeatedScalarFieldContainer[str]
    next: bytes
    def __init__(self, revision: _Optional[int] = ..., succeeded: _Optional[bool] = ..., deleted: _Optional[int] = ..., prev: _Optional[_Iterable[_Union[KeyValue, _Mapping]]] = ..., parts: _Optional[_Iterable[_Union[KvResult, _Mapping]]] = ..., range: _Optional[_Union[KvQueryResult, _Mapping]] = ..., more: _Optional[bool] = ..., denied: _Optional[_Iterable[str]] = ..., next: _Optional[bytes] = ...) -> None: ...

class KvQuery(_message.Message):
    __slots__ = ("get", "range", "leases", "claims", "scope")
    GET_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    get: KvGet
    range: KvRange
    leases: KvLeases
    claims: KvClaims
    scope: bytes
    def __init__(self, get: _Optional[_Union[KvGet, _Mapping]] = ..., range: _Optional[_Union[KvRange, _Mapping]] = ..., leases: _Optional[_Union[KvLeases, _Mapping]] = ..., claims: _Optional[_Union[KvClaims, _Mapping]] = ..., scope: _Optional[bytes] = ...) -> None: ...

class KvClaims(_message.Message):
    __slots__ = ("name", "max_create_revision", "descending", "limit")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MAX_CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    DESCENDING_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    max_create_revision: int
    descending: bool
    limit: int
    def __init__(self, name: _Optional[bytes] = ..., max_create_revision: _Optional[int] = ..., descending: _Optional[bool] = ..., limit: _Optional[int] = ...) -> None: ...

class KvLeases(_message.Message):
    __slots__ = ("id", "after")
    ID_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    id: int
    after: int
    def __init__(self, id: _Optional[int] = ..., after: _Optional[int] = ...) -> None: ...

class KvLease(_message.Message):
    __slots__ = ("id", "ttl", "keys")
    ID_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    id: int
    ttl: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, id: _Optional[int] = ..., ttl: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class KvGet(_message.Message):
    __slots__ = ("key", "revision")
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    revision: int
    def __init__(self, key: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class KvRange(_message.Message):
    __slots__ = ("key", "range_end", "prefix", "limit", "keys_only", "count_only", "after", "sort_target", "descending", "revision", "min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision", "exact_count")
    class Target(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        KEY: _ClassVar[KvRange.Target]
        VERSION: _ClassVar[KvRange.Target]
        CREATE: _ClassVar[KvRange.Target]
        MOD: _ClassVar[KvRange.Target]
        VALUE: _ClassVar[KvRange.Target]
    KEY: KvRange.Target
    VERSION: KvRange.Target
    CREATE: KvRange.Target
    MOD: KvRange.Target
    VALUE: KvRange.Target
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    COUNT_ONLY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    SORT_TARGET_FIELD_NUMBER: _ClassVar[int]
    DESCENDING_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    MIN_MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    MAX_MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    MIN_CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    MAX_CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    EXACT_COUNT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    prefix: bool
    limit: int
    keys_only: bool
    count_only: bool
    after: bytes
    sort_target: KvRange.Target
    descending: bool
    revision: int
    min_mod_revision: int
    max_mod_revision: int
    min_create_revision: int
    max_create_revision: int
    exact_count: bool
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., prefix: _Optional[bool] = ..., limit: _Optional[int] = ..., keys_only: _Optional[bool] = ..., count_only: _Optional[bool] = ..., after: _Optional[bytes] = ..., sort_target: _Optional[_Union[KvRange.Target, str]] = ..., descending: _Optional[bool] = ..., revision: _Optional[int] = ..., min_mod_revision: _Optional[int] = ..., max_mod_revision: _Optional[int] = ..., min_create_revision: _Optional[int] = ..., max_create_revision: _Optional[int] = ..., exact_count: _Optional[bool] = ...) -> None: ...

class KvQueryResult(_message.Message):
    __slots__ = ("revision", "kvs", "more", "next", "count", "leases", "read_revision")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KVS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    READ_REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    kvs: _containers.RepeatedCompositeFieldContainer[KeyValue]
    more: bool
    next: bytes
    count: int
    leases: _containers.RepeatedCompositeFieldContainer[KvLease]
    read_revision: int
    def __init__(self, revision: _Optional[int] = ..., kvs: _Optional[_Iterable[_Union[KeyValue, _Mapping]]] = ..., more: _Optional[bool] = ..., next: _Optional[bytes] = ..., count: _Optional[int] = ..., leases: _Optional[_Iterable[_Union[KvLease, _Mapping]]] = ..., read_revision: _Optional[int] = ...) -> None: ...

class KvWatch(_message.Message):
    __slots__ = ("key", "range_end", "prefix", "start_revision", "prev_kv")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    START_REVISION_FIELD_NUMBER: _ClassVar[int]
    PREV_KV_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    prefix: bool
    start_revision: int
    prev_kv: bool
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., prefix: _Optional[bool] = ..., start_revision: _Optional[int] = ..., prev_kv: _Optional[bool] = ...) -> None: ...

class KvWatchEvent(_message.Message):
    __slots__ = ("type", "kv", "prev")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        PUT: _ClassVar[KvWatchEvent.Type]
        DELETE: _ClassVar[KvWatchEvent.Type]
    PUT: KvWatchEvent.Type
    DELETE: KvWatchEvent.Type
    TYPE_FIELD_NUMBER: _ClassVar[int]
    KV_FIELD_NUMBER: _ClassVar[int]
    PREV_FIELD_NUMBER: _ClassVar[int]
    type: KvWatchEvent.Type
    kv: KeyValue
    prev: KeyValue
    def __init__(self, type: _Optional[_Union[KvWatchEvent.Type, str]] = ..., kv: _Optional[_Union[KeyValue, _Mapping]] = ..., prev: _Optional[_Union[KeyValue, _Mapping]] = ...) -> None: ...

class KvWatchEvents(_message.Message):
    __slots__ = ("revision", "events")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    events: _containers.RepeatedCompositeFieldContainer[KvWatchEvent]
    def __init__(self, revision: _Optional[int] = ..., events: _Optional[_Iterable[_Union[KvWatchEvent, _Mapping]]] = ...) -> None: ...

class KvCommandV1(_message.Message):
    __slots__ = ("put", "delete_range", "txn", "range", "lease_grant", "lease_revoke", "compact", "deny")
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    DENY_FIELD_NUMBER: _ClassVar[int]
    put: KvPut
    delete_range: KvDeleteRange
    txn: KvTxnV1
    range: KvRange
    lease_grant: KvLeaseGrant
    lease_revoke: KvLeaseRevoke
    compact: KvCompact
    deny: KvDeny
    def __init__(self, put: _Optional[_Union[KvPut, _Mapping]] = ..., delete_range: _Optional[_Union[KvDeleteRange, _Mapping]] = ..., txn: _Optional[_Union[KvTxnV1, _Mapping]] = ..., range: _Optional[_Union[KvRange, _Mapping]] = ..., lease_grant: _Optional[_Union[KvLeaseGrant, _Mapping]] = ..., lease_revoke: _Optional[_Union[KvLeaseRevoke, _Mapping]] = ..., compact: _Optional[_Union[KvCompact, _Mapping]] = ..., deny: _Optional[_Union[KvDeny, _Mapping]] = ...) -> None: ...

class KvTxnV1(_message.Message):
    __slots__ = ("compare", "success", "failure")
    COMPARE_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    compare: _containers.RepeatedCompositeFieldContainer[KvCompare]
    success: _containers.RepeatedCompositeFieldContainer[KvCommandV1]
    failure: _containers.RepeatedCompositeFieldContainer[KvCommandV1]
    def __init__(self, compare: _Optional[_Iterable[_Union[KvCompare, _Mapping]]] = ..., success: _Optional[_Iterable[_Union[KvCommandV1, _Mapping]]] = ..., failure: _Optional[_Iterable[_Union[KvCommandV1, _Mapping]]] = ...) -> None: ...

class KvCommandV0(_message.Message):
    __slots__ = ("put", "delete", "delete_range", "cas")
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    CAS_FIELD_NUMBER: _ClassVar[int]
    put: KvPut
    delete: KvDelete
    delete_range: KvDeleteRange
    cas: KvCompareAndSwap
    def __init__(self, put: _Optional[_Union[KvPut, _Mapping]] = ..., delete: _Optional[_Union[KvDelete, _Mapping]] = ..., delete_range: _Optional[_Union[KvDeleteRange, _Mapping]] = ..., cas: _Optional[_Union[KvCompareAndSwap, _Mapping]] = ...) -> None: ...

class KvResultV0(_message.Message):
    __slots__ = ("revision", "succeeded", "deleted", "current")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    succeeded: bool
    deleted: int
    current: KeyValue
    def __init__(self, revision: _Optional[int] = ..., succeeded: _Optional[bool] = ..., deleted: _Optional[int] = ..., current: _Optional[_Union[KeyValue, _Mapping]] = ...) -> None: ...
