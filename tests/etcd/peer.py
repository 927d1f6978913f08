"""A client of HTTP/2 that sends what it is told to, frame by frame. It uses h2, not our library."""

import contextlib
import socket
import struct

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes
from hyperframe.frame import GoAwayFrame

PUT, RANGE, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
ANY_STREAM = WINDOW_MAX = 2**31 - 1


def framed(message, compressed=0):
    data = message if isinstance(message, bytes) else message.SerializeToString()
    return struct.pack(">BI", compressed, len(data)) + data


class Frames(H2Connection):
    """The client's side of a connection, without a socket."""

    def __init__(self):
        lenient = {"validate_outbound_headers": False, "normalize_outbound_headers": False}
        super().__init__(H2Configuration(header_encoding="latin-1", **lenient))
        self.initiate_connection()

    def open(self, path, body=None, **headers):
        stream = self.get_next_available_stream_id()
        first = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "raftd"}
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self.send_headers(stream, (first | {"content-type": "application/grpc"} | named).items())
        if body is not None:
            self.send_data(stream, body, end_stream=True)
        return stream

    def open_windows(self):
        """Leave it to the socket how much the server may send."""
        self.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_MAX})
        self.increment_flow_control_window(WINDOW_MAX - 65_535)

    # h2 treats every GOAWAY as the end of all streams, so these two go around its state.

    def send_goaway(self):
        self._prepare_for_sending([GoAwayFrame()])

    def _receive_goaway_frame(self, frame):
        event = events.ConnectionTerminated()
        event.error_code, event.last_stream_id = frame.error_code, frame.last_stream_id
        return [], [event]


def lone_call(path, request):
    """Return all bytes of a client that makes one call, with open windows."""
    frames = Frames()
    frames.open_windows()
    frames.open(path, framed(request))
    return frames.data_to_send()


class Peer:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port.number), timeout=60)
        self.h2 = Frames()
        self.open = self.h2.open
        self._events = []

    def close(self):
        self.socket.close()

    def flush(self):
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(self.h2.data_to_send())

    def until(self, *kinds):
        """Return the next event of one of these kinds."""
        while True:
            while self._events:
                if isinstance(event := self._events.pop(0), kinds):
                    return event
            self.flush()
            data = self.socket.recv(1 << 16)
            assert data, "closed without a word"
            self._events += self.h2.receive_data(data)

    def last_goaway(self):
        """Return the GOAWAY that names the last stream which was served."""
        while (event := self.until(events.ConnectionTerminated)).last_stream_id == ANY_STREAM:
            pass
        return event

    def outcome(self):
        """Return the last headers of the next call that ends."""
        while True:
            event = self.until(events.ResponseReceived, events.TrailersReceived)
            if event.stream_ended:
                return dict(event.headers)
