from raft.proto import eraftpb_pb2 as _eraftpb_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Hello(_message.Message):
    __slots__ = ("magic", "protocol_min", "protocol_max", "cluster_id", "node_id", "to_node_id", "incarnation", "kind", "advertise", "version", "state_machine", "data_made_ms", "timeline")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        KIND_UNSPECIFIED: _ClassVar[Hello.Kind]
        RAFT: _ClassVar[Hello.Kind]
        SNAPSHOT: _ClassVar[Hello.Kind]
        JOIN: _ClassVar[Hello.Kind]
        PROBE: _ClassVar[Hello.Kind]
        RESTORED: _ClassVar[Hello.Kind]
    KIND_UNSPECIFIED: Hello.Kind
    RAFT: Hello.Kind
    SNAPSHOT: Hello.Kind
    JOIN: Hello.Kind
    PROBE: Hello.Kind
    RESTORED: Hello.Kind
    MAGIC_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MIN_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MAX_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    ADVERTISE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_MACHINE_FIELD_NUMBER: _ClassVar[int]
    DATA_MADE_MS_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    magic: bytes
    protocol_min: int
    protocol_max: int
    cluster_id: bytes
    node_id: int
    to_node_id: int
    incarnation: int
    kind: Hello.Kind
    advertise: str
    version: str
    state_machine: str
    data_made_ms: int
    timeline: bytes
    def __init__(self, magic: _Optional[bytes] = ..., protocol_min: _Optional[int] = ..., protocol_max: _Optional[int] = ..., cluster_id: _Optional[bytes] = ..., node_id: _Optional[int] = ..., to_node_id: _Optional[int] = ..., incarnation: _Optional[int] = ..., kind: _Optional[_Union[Hello.Kind, str]] = ..., advertise: _Optional[str] = ..., version: _Optional[str] = ..., state_machine: _Optional[str] = ..., data_made_ms: _Optional[int] = ..., timeline: _Optional[bytes] = ...) -> None: ...

class HelloReply(_message.Message):
    __slots__ = ("ok", "code", "message", "hint", "protocol", "cluster_id", "node_id", "incarnation", "version", "state_machine", "addrs", "config", "data_made_ms", "client_url", "client_urls", "timeline", "timeline_state", "serving", "data_known_ms")
    class AddrsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    class ClientUrlsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    OK_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_MACHINE_FIELD_NUMBER: _ClassVar[int]
    ADDRS_FIELD_NUMBER: _ClassVar[int]
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    DATA_MADE_MS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URL_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_STATE_FIELD_NUMBER: _ClassVar[int]
    SERVING_FIELD_NUMBER: _ClassVar[int]
    DATA_KNOWN_MS_FIELD_NUMBER: _ClassVar[int]
    ok: bool
    code: str
    message: str
    hint: str
    protocol: int
    cluster_id: bytes
    node_id: int
    incarnation: int
    version: str
    state_machine: str
    addrs: _containers.ScalarMap[int, str]
    config: _eraftpb_pb2.ConfState
    data_made_ms: int
    client_url: str
    client_urls: _containers.ScalarMap[int, str]
    timeline: bytes
    timeline_state: bytes
    serving: bool
    data_known_ms: int
    def __init__(self, ok: _Optional[bool] = ..., code: _Optional[str] = ..., message: _Optional[str] = ..., hint: _Optional[str] = ..., protocol: _Optional[int] = ..., cluster_id: _Optional[bytes] = ..., node_id: _Optional[int] = ..., incarnation: _Optional[int] = ..., version: _Optional[str] = ..., state_machine: _Optional[str] = ..., addrs: _Optional[_Mapping[int, str]] = ..., config: _Optional[_Union[_eraftpb_pb2.ConfState, _Mapping]] = ..., data_made_ms: _Optional[int] = ..., client_url: _Optional[str] = ..., client_urls: _Optional[_Mapping[int, str]] = ..., timeline: _Optional[bytes] = ..., timeline_state: _Optional[bytes] = ..., serving: _Optional[bool] = ..., data_known_ms: _Optional[int] = ...) -> None: ...

class PeerFrame(_message.Message):
    __slots__ = ("messages", "forward", "refused", "relay", "relay_reply", "announce", "condition", "support", "log_report", "lease_promise", "offer", "resume", "chunk", "done", "received", "damaged", "echo")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    RELAY_REPLY_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCE_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    SUPPORT_FIELD_NUMBER: _ClassVar[int]
    LOG_REPORT_FIELD_NUMBER: _ClassVar[int]
    LEASE_PROMISE_FIELD_NUMBER: _ClassVar[int]
    OFFER_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    ECHO_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[_eraftpb_pb2.Message]
    forward: Forward
    refused: ForwardRefused
    relay: Relay
    relay_reply: RelayReply
    announce: Announce
    condition: Condition
    support: Support
    log_report: LogReport
    lease_promise: LeasePromise
    offer: SnapshotOffer
    resume: SnapshotResume
    chunk: SnapshotChunk
    done: SnapshotDone
    received: int
    damaged: Damaged
    echo: bytes
    def __init__(self, messages: _Optional[_Iterable[_Union[_eraftpb_pb2.Message, _Mapping]]] = ..., forward: _Optional[_Union[Forward, _Mapping]] = ..., refused: _Optional[_Union[ForwardRefused, _Mapping]] = ..., relay: _Optional[_Union[Relay, _Mapping]] = ..., relay_reply: _Optional[_Union[RelayReply, _Mapping]] = ..., announce: _Optional[_Union[Announce, _Mapping]] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., support: _Optional[_Union[Support, _Mapping]] = ..., log_report: _Optional[_Union[LogReport, _Mapping]] = ..., lease_promise: _Optional[_Union[LeasePromise, _Mapping]] = ..., offer: _Optional[_Union[SnapshotOffer, _Mapping]] = ..., resume: _Optional[_Union[SnapshotResume, _Mapping]] = ..., chunk: _Optional[_Union[SnapshotChunk, _Mapping]] = ..., done: _Optional[_Union[SnapshotDone, _Mapping]] = ..., received: _Optional[int] = ..., damaged: _Optional[_Union[Damaged, _Mapping]] = ..., echo: _Optional[bytes] = ...) -> None: ...

class Damaged(_message.Message):
    __slots__ = ("offset", "marker")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MARKER_FIELD_NUMBER: _ClassVar[int]
    offset: int
    marker: bytes
    def __init__(self, offset: _Optional[int] = ..., marker: _Optional[bytes] = ...) -> None: ...

class FrameParts(_message.Message):
    __slots__ = ("messages", "forward", "refused")
    class MessageParts(_message.Message):
        __slots__ = ("entries",)
        ENTRIES_FIELD_NUMBER: _ClassVar[int]
        entries: _containers.RepeatedScalarFieldContainer[bytes]
        def __init__(self, entries: _Optional[_Iterable[bytes]] = ...) -> None: ...
    class ForwardParts(_message.Message):
        __slots__ = ("entries",)
        ENTRIES_FIELD_NUMBER: _ClassVar[int]
        entries: _containers.RepeatedScalarFieldContainer[bytes]
        def __init__(self, entries: _Optional[_Iterable[bytes]] = ...) -> None: ...
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[FrameParts.MessageParts]
    forward: FrameParts.ForwardParts
    refused: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, messages: _Optional[_Iterable[_Union[FrameParts.MessageParts, _Mapping]]] = ..., forward: _Optional[_Union[FrameParts.ForwardParts, _Mapping]] = ..., refused: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Forward(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[_eraftpb_pb2.Entry]
    def __init__(self, entries: _Optional[_Iterable[_Union[_eraftpb_pb2.Entry, _Mapping]]] = ...) -> None: ...

class ForwardRefused(_message.Message):
    __slots__ = ("incarnation", "sequences", "code", "message", "hint", "retry_after_ms", "leader", "term", "details")
    class DetailsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCES_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    incarnation: int
    sequences: _containers.RepeatedScalarFieldContainer[int]
    code: str
    message: str
    hint: str
    retry_after_ms: int
    leader: int
    term: int
    details: _containers.ScalarMap[str, str]
    def __init__(self, incarnation: _Optional[int] = ..., sequences: _Optional[_Iterable[int]] = ..., code: _Optional[str] = ..., message: _Optional[str] = ..., hint: _Optional[str] = ..., retry_after_ms: _Optional[int] = ..., leader: _Optional[int] = ..., term: _Optional[int] = ..., details: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Relay(_message.Message):
    __slots__ = ("id", "request", "uid", "pid", "role", "name")
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    UID_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    id: int
    request: bytes
    uid: int
    pid: int
    role: str
    name: str
    def __init__(self, id: _Optional[int] = ..., request: _Optional[bytes] = ..., uid: _Optional[int] = ..., pid: _Optional[int] = ..., role: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class RelayReply(_message.Message):
    __slots__ = ("id", "response")
    ID_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    id: int
    response: bytes
    def __init__(self, id: _Optional[int] = ..., response: _Optional[bytes] = ...) -> None: ...

class Announce(_message.Message):
    __slots__ = ("id", "addr", "version", "support")
    ID_FIELD_NUMBER: _ClassVar[int]
    ADDR_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SUPPORT_FIELD_NUMBER: _ClassVar[int]
    id: int
    addr: str
    version: str
    support: Support
    def __init__(self, id: _Optional[int] = ..., addr: _Optional[str] = ..., version: _Optional[str] = ..., support: _Optional[_Union[Support, _Mapping]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("refusal", "advice", "now_ms", "applied", "digest", "sent_us", "echo_us", "reaches", "stalled_index", "roll_call", "present", "sightings", "testimony", "still_stores")
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    SENT_US_FIELD_NUMBER: _ClassVar[int]
    ECHO_US_FIELD_NUMBER: _ClassVar[int]
    REACHES_FIELD_NUMBER: _ClassVar[int]
    STALLED_INDEX_FIELD_NUMBER: _ClassVar[int]
    ROLL_CALL_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    SIGHTINGS_FIELD_NUMBER: _ClassVar[int]
    TESTIMONY_FIELD_NUMBER: _ClassVar[int]
    STILL_STORES_FIELD_NUMBER: _ClassVar[int]
    refusal: str
    advice: str
    now_ms: int
    applied: int
    digest: bytes
    sent_us: int
    echo_us: int
    reaches: _containers.RepeatedScalarFieldContainer[int]
    stalled_index: int
    roll_call: RollCall
    present: _containers.RepeatedScalarFieldContainer[int]
    sightings: _containers.RepeatedCompositeFieldContainer[Sighting]
    testimony: Testimony
    still_stores: bool
    def __init__(self, refusal: _Optional[str] = ..., advice: _Optional[str] = ..., now_ms: _Optional[int] = ..., applied: _Optional[int] = ..., digest: _Optional[bytes] = ..., sent_us: _Optional[int] = ..., echo_us: _Optional[int] = ..., reaches: _Optional[_Iterable[int]] = ..., stalled_index: _Optional[int] = ..., roll_call: _Optional[_Union[RollCall, _Mapping]] = ..., present: _Optional[_Iterable[int]] = ..., sightings: _Optional[_Iterable[_Union[Sighting, _Mapping]]] = ..., testimony: _Optional[_Union[Testimony, _Mapping]] = ..., still_stores: _Optional[bool] = ...) -> None: ...

class Testimony(_message.Message):
    __slots__ = ("digests", "sources", "confirmed", "outvoted_at", "wants_reply", "state_id", "disputes")
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    OUTVOTED_AT_FIELD_NUMBER: _ClassVar[int]
    WANTS_REPLY_FIELD_NUMBER: _ClassVar[int]
    STATE_ID_FIELD_NUMBER: _ClassVar[int]
    DISPUTES_FIELD_NUMBER: _ClassVar[int]
    digests: _containers.RepeatedCompositeFieldContainer[Digest]
    sources: _containers.RepeatedScalarFieldContainer[int]
    confirmed: int
    outvoted_at: int
    wants_reply: bool
    state_id: int
    disputes: _containers.RepeatedCompositeFieldContainer[Dispute]
    def __init__(self, digests: _Optional[_Iterable[_Union[Digest, _Mapping]]] = ..., sources: _Optional[_Iterable[int]] = ..., confirmed: _Optional[int] = ..., outvoted_at: _Optional[int] = ..., wants_reply: _Optional[bool] = ..., state_id: _Optional[int] = ..., disputes: _Optional[_Iterable[_Union[Dispute, _Mapping]]] = ...) -> None: ...

class Dispute(_message.Message):
    __slots__ = ("member", "index")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    member: int
    index: int
    def __init__(self, member: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class Digest(_message.Message):
    __slots__ = ("index", "digest")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    index: int
    digest: bytes
    def __init__(self, index: _Optional[int] = ..., digest: _Optional[bytes] = ...) -> None: ...

class Sighting(_message.Message):
    __slots__ = ("node_id", "host", "refusal", "advice", "announced", "age_ms", "code")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCED_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    host: str
    refusal: str
    advice: str
    announced: str
    age_ms: int
    code: str
    def __init__(self, node_id: _Optional[int] = ..., host: _Optional[str] = ..., refusal: _Optional[str] = ..., advice: _Optional[str] = ..., announced: _Optional[str] = ..., age_ms: _Optional[int] = ..., code: _Optional[str] = ...) -> None: ...

class RollCall(_message.Message):
    __slots__ = ("term", "number")
    TERM_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    term: int
    number: int
    def __init__(self, term: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class Support(_message.Message):
    __slots__ = ("version", "cluster_version_max", "cluster_version_allowed", "machines", "lacking")
    class LackingEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_ALLOWED_FIELD_NUMBER: _ClassVar[int]
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    LACKING_FIELD_NUMBER: _ClassVar[int]
    version: str
    cluster_version_max: int
    cluster_version_allowed: int
    machines: _containers.RepeatedCompositeFieldContainer[MachineSupport]
    lacking: _containers.ScalarMap[int, str]
    def __init__(self, version: _Optional[str] = ..., cluster_version_max: _Optional[int] = ..., cluster_version_allowed: _Optional[int] = ..., machines: _Optional[_Iterable[_Union[MachineSupport, _Mapping]]] = ..., lacking: _Optional[_Mapping[int, str]] = ...) -> None: ...

class LogReport(_message.Message):
    __slots__ = ("term", "index", "voters", "incomplete", "rollback_term", "rollback_index", "growth_term", "growth_index", "last_term", "last_index", "applied_voters", "applied_voters_outgoing", "finalize_term", "finalize_index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    INCOMPLETE_FIELD_NUMBER: _ClassVar[int]
    ROLLBACK_TERM_FIELD_NUMBER: _ClassVar[int]
    ROLLBACK_INDEX_FIELD_NUMBER: _ClassVar[int]
    GROWTH_TERM_FIELD_NUMBER: _ClassVar[int]
    GROWTH_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_VOTERS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_VOTERS_OUTGOING_FIELD_NUMBER: _ClassVar[int]
    FINALIZE_TERM_FIELD_NUMBER: _ClassVar[int]
    FINALIZE_INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    voters: _containers.RepeatedScalarFieldContainer[int]
    incomplete: bool
    rollback_term: int
    rollback_index: int
    growth_term: int
    growth_index: int
    last_term: int
    last_index: int
    applied_voters: _containers.RepeatedScalarFieldContainer[int]
    applied_voters_outgoing: _containers.RepeatedScalarFieldContainer[int]
    finalize_term: int
    finalize_index: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ..., voters: _Optional[_Iterable[int]] = ..., incomplete: _Optional[bool] = ..., rollback_term: _Optional[int] = ..., rollback_index: _Optional[int] = ..., growth_term: _Optional[int] = ..., growth_index: _Optional[int] = ..., last_term: _Optional[int] = ..., last_index: _Optional[int] = ..., applied_voters: _Optional[_Iterable[int]] = ..., applied_voters_outgoing: _Optional[_Iterable[int]] = ..., finalize_term: _Optional[int] = ..., finalize_index: _Optional[int] = ...) -> None: ...

class LeasePromise(_message.Message):
    __slots__ = ("timeout_us", "tick_us")
    TIMEOUT_US_FIELD_NUMBER: _ClassVar[int]
    TICK_US_FIELD_NUMBER: _ClassVar[int]
    timeout_us: int
    tick_us: int
    def __init__(self, timeout_us: _Optional[int] = ..., tick_us: _Optional[int] = ...) -> None: ...

class MachineSupport(_message.Message):
    __slots__ = ("name", "features")
    NAME_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    name: str
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class SnapshotOffer(_message.Message):
    __slots__ = ("id", "metadata", "size", "sha256", "term", "message", "sources", "repair")
    ID_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    REPAIR_FIELD_NUMBER: _ClassVar[int]
    id: str
    metadata: _eraftpb_pb2.SnapshotMetadata
    size: int
    sha256: bytes
    term: int
    message: bytes
    sources: _containers.RepeatedScalarFieldContainer[int]
    repair: bool
    def __init__(self, id: _Optional[str] = ..., metadata: _Optional[_Union[_eraftpb_pb2.SnapshotMetadata, _Mapping]] = ..., size: _Optional[int] = ..., sha256: _Optional[bytes] = ..., term: _Optional[int] = ..., message: _Optional[bytes] = ..., sources: _Optional[_Iterable[int]] = ..., repair: _Optional[bool] = ...) -> None: ...

class SnapshotResume(_message.Message):
    __slots__ = ("offset",)
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    offset: int
    def __init__(self, offset: _Optional[int] = ...) -> None: ...

class SnapshotChunk(_message.Message):
    __slots__ = ("offset", "crc32", "data")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CRC32_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    offset: int
    crc32: int
    data: bytes
    def __init__(self, offset: _Optional[int] = ..., crc32: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class SnapshotDone(_message.Message):
    __slots__ = ("ok", "code", "error")
    OK_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ok: bool
    code: str
    error: str
    def __init__(self, ok: _Optional[bool] = ..., code: _Optional[str] = ..., error: _Optional[str] = ...) -> None: ...

class MemberInfo(_message.Message):
    __slots__ = ("addrs", "ends_plan")
    class AddrsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    ADDRS_FIELD_NUMBER: _ClassVar[int]
    ENDS_PLAN_FIELD_NUMBER: _ClassVar[int]
    addrs: _containers.ScalarMap[int, str]
    ends_plan: bool
    def __init__(self, addrs: _Optional[_Mapping[int, str]] = ..., ends_plan: _Optional[bool] = ...) -> None: ...

class ControlCommand(_message.Message):
    __slots__ = ("set_addr", "expire_sessions", "verify_at", "advance_clock", "set_settings", "noop", "plan_change", "make_room", "set_version", "set_support", "lease_deadlines")
    SET_ADDR_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_SESSIONS_FIELD_NUMBER: _ClassVar[int]
    VERIFY_AT_FIELD_NUMBER: _ClassVar[int]
    ADVANCE_CLOCK_FIELD_NUMBER: _ClassVar[int]
    SET_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    NOOP_FIELD_NUMBER: _ClassVar[int]
    PLAN_CHANGE_FIELD_NUMBER: _ClassVar[int]
    MAKE_ROOM_FIELD_NUMBER: _ClassVar[int]
    SET_VERSION_FIELD_NUMBER: _ClassVar[int]
    SET_SUPPORT_FIELD_NUMBER: _ClassVar[int]
    LEASE_DEADLINES_FIELD_NUMBER: _ClassVar[int]
    set_addr: SetAddr
    expire_sessions: ExpireSessions
    verify_at: VerifyAt
    advance_clock: AdvanceClock
    set_settings: SetSettings
    noop: Noop
    plan_change: PlanChange
    make_room: MakeRoom
    set_version: SetVersion
    set_support: SetSupport
    lease_deadlines: LeaseDeadlines
    def __init__(self, set_addr: _Optional[_Union[SetAddr, _Mapping]] = ..., expire_sessions: _Optional[_Union[ExpireSessions, _Mapping]] = ..., verify_at: _Optional[_Union[VerifyAt, _Mapping]] = ..., advance_clock: _Optional[_Union[AdvanceClock, _Mapping]] = ..., set_settings: _Optional[_Union[SetSettings, _Mapping]] = ..., noop: _Optional[_Union[Noop, _Mapping]] = ..., plan_change: _Optional[_Union[PlanChange, _Mapping]] = ..., make_room: _Optional[_Union[MakeRoom, _Mapping]] = ..., set_version: _Optional[_Union[SetVersion, _Mapping]] = ..., set_support: _Optional[_Union[SetSupport, _Mapping]] = ..., lease_deadlines: _Optional[_Union[LeaseDeadlines, _Mapping]] = ...) -> None: ...

class SetVersion(_message.Message):
    __slots__ = ("version", "members", "unix_ms")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    version: int
    members: _containers.RepeatedScalarFieldContainer[int]
    unix_ms: int
    def __init__(self, version: _Optional[int] = ..., members: _Optional[_Iterable[int]] = ..., unix_ms: _Optional[int] = ...) -> None: ...

class SetSupport(_message.Message):
    __slots__ = ("members",)
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[MemberSupport]
    def __init__(self, members: _Optional[_Iterable[_Union[MemberSupport, _Mapping]]] = ...) -> None: ...

class MemberSupport(_message.Message):
    __slots__ = ("id", "machines")
    ID_FIELD_NUMBER: _ClassVar[int]
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    id: int
    machines: _containers.RepeatedCompositeFieldContainer[MachineSupport]
    def __init__(self, id: _Optional[int] = ..., machines: _Optional[_Iterable[_Union[MachineSupport, _Mapping]]] = ...) -> None: ...

class LeaseDeadlines(_message.Message):
    __slots__ = ("term", "clock_ms", "as_of_index", "leases", "deadlines_ms", "renewed")
    TERM_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    AS_OF_INDEX_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    DEADLINES_MS_FIELD_NUMBER: _ClassVar[int]
    RENEWED_FIELD_NUMBER: _ClassVar[int]
    term: int
    clock_ms: int
    as_of_index: int
    leases: _containers.RepeatedScalarFieldContainer[int]
    deadlines_ms: _containers.RepeatedScalarFieldContainer[int]
    renewed: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, term: _Optional[int] = ..., clock_ms: _Optional[int] = ..., as_of_index: _Optional[int] = ..., leases: _Optional[_Iterable[int]] = ..., deadlines_ms: _Optional[_Iterable[int]] = ..., renewed: _Optional[_Iterable[int]] = ...) -> None: ...

class PlanChange(_message.Message):
    __slots__ = ("request", "cluster_id")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    request: bytes
    cluster_id: bytes
    def __init__(self, request: _Optional[bytes] = ..., cluster_id: _Optional[bytes] = ...) -> None: ...

class MakeRoom(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Noop(_message.Message):
    __slots__ = ("padding",)
    PADDING_FIELD_NUMBER: _ClassVar[int]
    padding: bytes
    def __init__(self, padding: _Optional[bytes] = ...) -> None: ...

class SetAddr(_message.Message):
    __slots__ = ("id", "addr")
    ID_FIELD_NUMBER: _ClassVar[int]
    ADDR_FIELD_NUMBER: _ClassVar[int]
    id: int
    addr: str
    def __init__(self, id: _Optional[int] = ..., addr: _Optional[str] = ...) -> None: ...

class ExpireSessions(_message.Message):
    __slots__ = ("up_to_index",)
    UP_TO_INDEX_FIELD_NUMBER: _ClassVar[int]
    up_to_index: int
    def __init__(self, up_to_index: _Optional[int] = ...) -> None: ...

class VerifyAt(_message.Message):
    __slots__ = ("nonce",)
    NONCE_FIELD_NUMBER: _ClassVar[int]
    nonce: bytes
    def __init__(self, nonce: _Optional[bytes] = ...) -> None: ...

class AdvanceClock(_message.Message):
    __slots__ = ("since_index", "elapsed_ms")
    SINCE_INDEX_FIELD_NUMBER: _ClassVar[int]
    ELAPSED_MS_FIELD_NUMBER: _ClassVar[int]
    since_index: int
    elapsed_ms: int
    def __init__(self, since_index: _Optional[int] = ..., elapsed_ms: _Optional[int] = ...) -> None: ...

class SetSettings(_message.Message):
    __slots__ = ("sessions_max", "session_ttl_ms", "history_count", "history_bytes", "history_age_ms")
    SESSIONS_MAX_FIELD_NUMBER: _ClassVar[int]
    SESSION_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_COUNT_FIELD_NUMBER: _ClassVar[int]
    HISTORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    sessions_max: int
    session_ttl_ms: int
    history_count: int
    history_bytes: int
    history_age_ms: int
    def __init__(self, sessions_max: _Optional[int] = ..., session_ttl_ms: _Optional[int] = ..., history_count: _Optional[int] = ..., history_bytes: _Optional[int] = ..., history_age_ms: _Optional[int] = ...) -> None: ...
