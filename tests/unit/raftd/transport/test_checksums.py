"""Sealed frames: every damage is found, and the stream continues without a gap."""

from itertools import accumulate, pairwise

import pytest

from raft.eraftpb import Entry, Message, MsgAppend
from raftd.transport.checksums import SealedDecoder, SentFrames, is_intact, seal_frame, sealed_head
from raftd.transport.links import encode_message_frames
from raftwire.frame import HEADER_BYTES, FrameDecoder
from raftwire.limits import MIB, PEER_FRAME_BYTES_MAX
from raftwire.peer import parse_frame

BEFORE = 77  # The bytes of the hello.
FRAMES = [seal_frame(payload) for payload in (b"first", b"", bytes(range(40)), b"last")]


def flipped(data, bit):
    return data[: bit // 8] + bytes([data[bit // 8] ^ 1 << bit % 8]) + data[bit // 8 + 1 :]


def fed(decoder, data, step):
    """Feed the data in chunks of this size; with 0, cut where the `FRAMES` end."""
    cuts = range(step, len(data), step) if step else accumulate(map(len, FRAMES))
    chunks = filter(None, (data[start:end] for start, end in pairwise([0, *cuts, None])))
    return [frame for chunk in chunks for frame in decoder.feed(chunk)]


@pytest.mark.parametrize("step", [0, 3, 1000])
def test_every_flipped_bit_is_found_and_all_frames_arrive_once_and_in_order(step):
    stream, damage = b"".join(FRAMES), []
    for bit in range(8 * len(stream)):
        sent, offset = SentFrames(), BEFORE
        for frame in FRAMES:
            sent.keep(offset, frame)
            offset += len(frame)
        decoder = SealedDecoder(PEER_FRAME_BYTES_MAX, BEFORE, lambda *found: damage.append(found))
        received = fed(decoder, flipped(stream, bit), step)
        # At once, without further bytes, also if a length has grown.
        offset, marker = damage.pop()
        received += fed(decoder, b"in flight" + marker + b"".join(sent.take_from(offset)), step)
        assert received == [frame[HEADER_BYTES:] for frame in FRAMES], bit
        assert not damage


@pytest.mark.parametrize("lost", [0, 1, 20, 500])
def test_an_echo_tells_a_shortened_frame_from_a_slow_one(lost):
    damage, frame = [], seal_frame(b"x" * 1000)
    decoder = SealedDecoder(PEER_FRAME_BYTES_MAX, BEFORE, lambda *found: damage.append(found))
    decoder.feed(frame[:100])
    echo = seal_frame(decoder.expect_echo() + b"end")
    assert decoder.expect_echo() in echo  # A round trip may take longer than a sweep.
    received = [*map(decoder.feed, (frame[100 + lost :], echo[:-1], echo[-1:]))]
    assert [offset for offset, _ in damage] == ([BEFORE] if lost else [])
    assert sum(map(len, received)) == (0 if lost else 2)


def test_offsets_stay_right_after_earlier_damage():
    damage = []
    decoder = SealedDecoder(PEER_FRAME_BYTES_MAX, BEFORE, lambda *found: damage.append(found))
    before, marker = BEFORE, b""
    for step in (1000, 3, 1):
        data = b"skipped" * bool(marker) + marker + FRAMES[0]
        assert len(fed(decoder, data + flipped(FRAMES[2], 300), step)) == 1
        offset, marker = damage.pop()
        assert offset == before + len(FRAMES[0])
        before = 0


@pytest.mark.parametrize(("count", "size"), [(1, 10), (1, 100_000), (5, 10), (5, MIB)])
def test_sealed_messages_read_as_plain_ones_to_an_earlier_release(count, size):
    messages = [Message(msg_type=MsgAppend, entries=[Entry(data=bytes(size))])] * count
    stream = b"".join(encode_message_frames(messages, sealed=True))
    frames = FrameDecoder(2 * PEER_FRAME_BYTES_MAX).feed(stream)
    assert all(map(is_intact, frames))
    assert not any(is_intact(flipped(frame, 8 * len(frame) - 1)) for frame in frames)
    assert [message for frame in frames for message in parse_frame(frame).messages] == messages


def test_a_payload_in_parts_has_the_same_seal():
    assert sealed_head([b"fi", b"", b"rst"]) + b"first" == FRAMES[0]


def test_frames_are_kept_for_a_limited_time_and_size():
    sent = SentFrames()
    sent.keep(10, b"old")
    sent.age()
    sent.keep(20, b"new")
    sent.age()
    assert sent.take_from(10) is None
    assert sent.take_from(11) == [b"new"]
    for number in range(100):
        sent.keep(100 + number, bytes(MIB))
    assert sent.take_from(190) is None
    assert len(sent.take_from(198)) == 2
