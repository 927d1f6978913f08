"""The OSError of a socket becomes an AdminError, and that of a signal handler does not."""

import asyncio
import ctypes
import errno
import signal
import socket
import ssl
import subprocess
import sys
from contextlib import suppress
from functools import partial
from unittest.mock import Mock

import pytest

from raftwire import AdminError, AsyncClient, Client
from raftwire._transport._socket import connect
from raftwire._transport._tls import Certificates
from tests.harness.processes import DEADLINE, wait_for


@pytest.fixture(autouse=True)
def restore_handler():
    earlier = signal.getsignal(signal.SIGUSR1)
    yield
    sys.setprofile(None)
    signal.signal(signal.SIGUSR1, earlier)


def traced(function):
    def wrapper(*args):
        return function(*args)

    return wrapper


def once(number, _frame):
    signal.signal(number, signal.SIG_IGN)
    raise BlockingIOError(errno.EAGAIN, "the pipe is full")


def without_arguments(number, frame):
    del number, frame
    raise BlockingIOError(errno.EAGAIN, "the pipe is full")


def once_without_arguments(number, frame):
    del frame
    once(number, None)


def signal_after_send(frame, event, function):
    del frame  # Or this function would pass for the handler.
    if event == "c_return" and function.__name__ == "send":
        signal.raise_signal(signal.SIGUSR1)


@pytest.mark.parametrize(
    ("handler", "wrapped"),
    [
        (once_without_arguments, False),
        (once, True),
        (without_arguments, True),
        (traced(once_without_arguments), True),
    ],
)
def test_the_error_of_a_handler_repeats_no_write(single, client, monkeypatch, handler, wrapped):
    def arm():
        signal.signal(signal.SIGUSR1, handler)
        sys.setprofile(signal_after_send)

    async def program():
        async with AsyncClient(single, timeout=DEADLINE) as async_client:
            await async_client.kv.put("other", "")
            arm()
            with suppress(AdminError):
                await async_client.kv.put("k", "")

    if wrapped:
        monkeypatch.setattr(socket.socket, "send", traced(socket.socket.send))
    client.kv.delete("k")
    asyncio.run(program())
    wait_for("the write", lambda: client.kv.get("k"))
    client.kv.put("other", "")
    assert client.kv.get("k").version == 1
    arm()
    with pytest.raises(BlockingIOError):
        client.kv.put("other", "")


@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("connect", ConnectionRefusedError(errno.ECONNREFUSED, "refused")),
        ("connect", ConnectionRefusedError),
        ("connect", TimeoutError),
        ("send", BrokenPipeError),
        ("recv", ConnectionResetError(errno.ECONNRESET, "reset")),
        ("recv", ConnectionResetError),
        ("recv", TimeoutError("timed out")),
    ],
)
def test_the_error_of_a_wrapper_is_the_sockets(single, monkeypatch, method, error):
    signal.signal(signal.SIGUSR1, traced(once))
    monkeypatch.setattr(socket.socket, method, traced(Mock(side_effect=error)))
    with Client(single, timeout=0.01) as client, pytest.raises(AdminError):
        client.kv.get("k")


HANDLER_UNDER_GEVENT = """
from gevent import monkey; monkey.patch_all()
import signal, socket, sys, raftwire

def signal_after_send(frame, event, function):
    del frame
    if event == "c_return" and function.__name__ == "send":
        signal.raise_signal(signal.SIGUSR1)

ours, theirs = socket.socketpair()
theirs.close()
signal.signal(signal.SIGUSR1, lambda *_: ours.send(b"stopping"))
client = raftwire.Client(sys.argv[1], timeout=60)
client.kv.put("other", "")
sys.setprofile(signal_after_send)
try:
    sys.exit(client.kv.put("other", ""))
except BrokenPipeError:
    pass
"""


def test_a_handler_may_fail_in_the_code_of_gevent(single):
    command = [sys.executable, "-c", HANDLER_UNDER_GEVENT, single]
    subprocess.run(command, check=True, timeout=DEADLINE)


@pytest.mark.parametrize("method", ["send", "recv"])
def test_an_error_without_errno_only_ends_an_async_connection(single, monkeypatch, caplog, method):
    async def program():
        async with AsyncClient(single, timeout=DEADLINE, retries=False) as client:
            await client.kv.put("k", "")
            with monkeypatch.context() as patch:
                patch.setattr(socket.socket, method, Mock(side_effect=ConnectionResetError))
                puts = [client.kv.put("many", "") for _ in range(64)]  # The last one sends all.
                return await asyncio.gather(*puts, return_exceptions=True)

    assert all(isinstance(result, AdminError) for result in asyncio.run(program()))
    assert not caplog.records


def alarm(_number, _frame):
    raise TimeoutError("too slow")


def alarm_after(name, skipped=0):
    def hook(_frame, event, function):
        nonlocal skipped
        if event == "c_return" and function.__name__ == name and (skipped := skipped - 1) < 0:
            signal.raise_signal(signal.SIGUSR1)

    signal.signal(signal.SIGUSR1, alarm)
    sys.setprofile(hook)


@pytest.mark.parametrize("skipped", [0, 1])
def test_an_alarm_ends_the_check_of_the_server(single, skipped):
    with Client(single) as client:
        alarm_after("getsockopt", skipped)
        with pytest.raises(TimeoutError, match="too slow"):
            client.kv.get("k")


@pytest.mark.parametrize("step", ["stat", "open", "load_verify_locations", "load_cert_chain"])
def test_an_alarm_is_not_blamed_on_a_certificate(monkeypatch, step):
    def load_file(*_):
        signal.raise_signal(signal.SIGUSR1)

    for name in ("load_verify_locations", "load_cert_chain"):
        monkeypatch.setattr(ssl.SSLContext, name, load_file if name == step else Mock())
    alarm_after(step)
    with pytest.raises(TimeoutError, match="too slow"):
        Certificates(__file__, __file__, None, None)


def test_a_timeout_from_another_thread_ends_a_connect(single):
    set_error = ctypes.pythonapi.PyErr_SetNone

    class Path(str):
        # Python raises it in the running function, here os.fsencode, and adds no frame.
        encode = staticmethod(partial(set_error, ctypes.py_object(TimeoutError)))

    with pytest.raises(TimeoutError):
        connect(Path(single))


@pytest.mark.parametrize("expected", [TimeoutError, AdminError])
def test_an_alarm_is_found_in_the_error_of_a_proxy(single, monkeypatch, expected):
    def negotiate(*_):
        try:
            if expected is TimeoutError:
                signal.raise_signal(signal.SIGUSR1)
            raise TimeoutError("timed out")
        except OSError as cause:
            error = OSError("the proxy failed")
            error.socket_err = cause
            raise error from None

    signal.signal(signal.SIGUSR1, alarm)
    monkeypatch.setattr(socket.socket, "connect", negotiate)
    with Client(single, timeout=0.01) as client, pytest.raises(expected):
        client.kv.get("k")
