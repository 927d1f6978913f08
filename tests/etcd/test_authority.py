"""Calls are served whatever their ``:authority`` is, as by every server of gRPC."""

import random
import string

import hpack
import ngh2
import pytest
from hyperframe.frame import DataFrame, HeadersFrame, SettingsFrame

from raftd.etcd.authority import AuthorityMask
from tests.etcd.peer import PUT

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + SettingsFrame().serialize()
PRINTABLE = string.digits + string.ascii_letters + string.punctuation + " "


def requests(rng, authority, count):
    """Return the bytes of some requests and their other headers, which churn the HPACK table."""
    encoder, data, sent = hpack.Encoder(), PREFACE, []
    for number in range(count):
        others = [("x-token", str(rng.randrange(6)) * rng.choice([1, 700])), ("te", "trailers")]
        first = [(":method", "POST"), (":scheme", "http"), (":path", PUT)]
        first.insert(rng.randrange(4), (":authority", authority, rng.random() < 0.1))
        if rng.random() < 0.1:
            encoder.header_table_size = rng.choice([0, 1000, 4096])
        block = encoder.encode(first + others, huffman=rng.random() < 0.7)
        flags = ["END_HEADERS", *rng.sample(["PADDED", "PRIORITY"], rng.randrange(3))]
        frame = HeadersFrame(2 * number + 1, block, flags=flags, pad_length=3 * ("PADDED" in flags))
        data += frame.serialize() + DataFrame(2 * number + 1, block[:99]).serialize()
        sent.append(([(name.encode(), value.encode()) for name, value in others], block[:99]))
    return data, sent


def filtered(rng, data, mask):
    output = b""
    while data:
        size = rng.choice([1, 8, 100, 4096])
        output += mask.filter(data[:size]) if mask.needed else data[:size]
        data = data[size:]
    return output


@pytest.mark.sample(7)
@pytest.mark.parametrize("seed", range(10))
def test_any_printable_authority_is_accepted_and_nothing_else_changes(seed):
    rng = random.Random(seed)
    for length in (0, 30, 126, 127, 254, 255, 900):
        authority = "#" + "".join(rng.choices(PRINTABLE, k=length))
        data, sent = requests(rng, authority, 20)
        session = ngh2.Connection(ngh2.Role.SERVER)
        session.initiate_connection()
        session.receive_data(filtered(rng, data, AuthorityMask()))
        events = session.events()
        heads = [list(e.headers[4:]) for e in events if isinstance(e, ngh2.RequestReceived)]
        bodies = [e.data for e in events if isinstance(e, ngh2.DataReceived)]
        assert list(zip(heads, bodies, strict=True)) == sent


@pytest.mark.parametrize("authority", ["10.0.0.1:2379", "[::1]:2379", "", "#a\nb", "#é"])
def test_other_clients_pass_unchanged_and_are_examined_only_once(authority):
    rng, mask = random.Random(0), AuthorityMask()
    data, _ = requests(rng, authority, 3)
    assert filtered(rng, data, mask) == data
    assert not mask.needed


def test_damaged_input_raises_nothing():
    rng = random.Random(0)
    data, _ = requests(rng, "#initially=[http://10.0.0.1:2379]", 2)
    for _ in range(3000):
        damaged = bytearray(data[:200])
        for _ in range(rng.randrange(1, 4)):
            damaged[rng.randrange(len(PREFACE), len(damaged))] = rng.randrange(256)
        assert AuthorityMask().filter(damaged).startswith(PREFACE)
