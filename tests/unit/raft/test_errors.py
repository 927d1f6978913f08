"""errors.py, invariant.py and logger.py: the class tree, messages and attributes of errors."""

from __future__ import annotations

import inspect
from typing import Any

import pytest

from raft import errors
from raft.errors import (
    CodecError,
    Compacted,
    ConfChangeError,
    ConfChangeReason,
    ConfigInvalid,
    DropReason,
    Error,
    Exists,
    InvalidState,
    InvariantViolation,
    Io,
    LogTemporarilyUnavailable,
    MessageRefused,
    NoPendingMembershipChange,
    NotExists,
    NotLeader,
    Other,
    ProposalDropped,
    RequestSnapshotDropped,
    SnapshotOutOfDate,
    SnapshotTemporarilyUnavailable,
    StepLocalMsg,
    StepPeerNotFound,
    StorageError,
    Store,
    Unavailable,
    ViolatesContract,
)
from raft.logger import NULL_LOGGER, Logger

EVERY_ERROR: list[Error] = [
    Io(OSError("disk gone")),
    Store(Compacted()),
    StorageError(),
    Compacted(),
    Unavailable(),
    SnapshotOutOfDate(),
    SnapshotTemporarilyUnavailable(),
    LogTemporarilyUnavailable(),
    Other("broken"),
    NotLeader("Follower"),
    StepLocalMsg("MsgHup"),
    StepLocalMsg(),
    StepPeerNotFound(7),
    StepPeerNotFound(),
    MessageRefused("its entries have a gap"),
    *(ProposalDropped(reason) for reason in DropReason),
    RequestSnapshotDropped(),
    RequestSnapshotDropped("this node leads"),
    ConfigInvalid("id is 0"),
    CodecError(),
    CodecError("cut off"),
    Exists(3, "voters"),
    NotExists(4, "learners"),
    InvalidState("Follower"),
    NoPendingMembershipChange(),
    ViolatesContract("start_index is 0"),
    *(ConfChangeError(reason) for reason in ConfChangeReason),
]


@pytest.mark.parametrize("error", EVERY_ERROR, ids=lambda e: f"{type(e).__name__}")
def test_every_error_has_a_readable_message(error: Error) -> None:
    assert isinstance(error, Error)
    text = str(error)
    assert len(text.split()) >= 3
    assert not text.startswith("(")
    assert repr(error)


def test_the_list_above_has_every_class() -> None:
    classes = {
        cls
        for _, cls in inspect.getmembers(errors, inspect.isclass)
        if issubclass(cls, Error) and cls is not Error
    }
    assert classes == {type(error) for error in EVERY_ERROR}


def test_errors_of_a_storage_have_a_common_base_and_take_a_message() -> None:
    raised = {Compacted, Unavailable, SnapshotOutOfDate, SnapshotTemporarilyUnavailable}
    raised.add(LogTemporarilyUnavailable)
    found = {type(error) for error in EVERY_ERROR if isinstance(error, StorageError)}
    assert found == raised | {Other, StorageError}
    for cls in raised | {Error}:
        assert str(cls("disk 3 is gone")) == "disk 3 is gone"


def test_errors_have_attributes() -> None:
    compacted = Compacted()
    assert Store(compacted).error is compacted
    cause = OSError("x")
    assert Io(cause).cause is cause
    assert Other(cause).cause is cause
    assert (Exists(3, "voters").id, Exists(3, "voters").set) == (3, "voters")
    assert (NotExists(4, "learners").id, NotExists(4, "learners").set) == (4, "learners")
    assert StepPeerNotFound(9).id == 9
    assert "9" in str(StepPeerNotFound(9))
    assert StepLocalMsg("MsgBeat").msg_type == "MsgBeat"
    assert MessageRefused("r").reason == "r"
    assert ViolatesContract("v").message == "v"
    assert ConfigInvalid("c").message == "c"
    assert NoPendingMembershipChange("n").message == "n"
    assert InvalidState(DropReason.NO_LEADER).role is DropReason.NO_LEADER
    assert "NO_LEADER" in str(InvalidState(DropReason.NO_LEADER))


@pytest.mark.parametrize(
    ("error", "reasons"), [(ProposalDropped, DropReason), (ConfChangeError, ConfChangeReason)]
)
def test_every_reason_has_its_own_message(error: Any, reasons: Any) -> None:
    assert len({error(reason).message for reason in reasons}) == len(reasons)
    for reason in reasons:
        raised = error(reason, "9 bytes are more than 8")
        assert raised.reason is reason
        assert "9 bytes are more than 8" in str(raised)


def test_an_invariant_violation_is_not_caught_as_an_error() -> None:
    assert not issubclass(InvariantViolation, Error)
    assert str(InvariantViolation("no numbers")) == "no numbers"
    caught = InvariantViolation("the log is cut off", {"message": 1, "last_index": 7})
    assert str(caught) == "the log is cut off [message=1 last_index=7]"


def test_the_null_logger_logs_nothing() -> None:
    logger: Logger = NULL_LOGGER
    for log in (logger.debug, logger.info, logger.warning):
        assert log("an event", number=1) is None


def test_a_structlog_bound_logger_is_a_logger() -> None:
    structlog = pytest.importorskip("structlog")
    with structlog.testing.capture_logs() as lines:
        logger: Logger = structlog.get_logger()
        logger.info("became leader", term=3)
    assert lines == [{"event": "became leader", "term": 3, "log_level": "info"}]
