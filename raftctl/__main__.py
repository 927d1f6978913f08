"""The entry point of the installed command and of ``python -m raftctl``."""

from __future__ import annotations

import gc
import io
import os
import signal
import sys
from importlib import import_module
from types import ModuleType
from typing import Any, Final, NoReturn

OBJECTS_BETWEEN_COLLECTIONS: Final = 100_000
"""Start-up creates about 60,000 long-lived objects. At the default threshold, garbage collection
would take a seventh of the start-up time. Long-running commands such as ``top`` still collect.
"""


class LazyModule(ModuleType):
    """A placeholder that imports the real module on first attribute access."""

    def __getattr__(self, name: str) -> Any:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        return getattr(import_module(self.__name__), name)


PURE_PYTHON_PROTOBUF: Final = "google.protobuf.internal.python_message"
"""protobuf imports this although it uses its C implementation: a tenth of the start-up time."""


def main() -> NoReturn:
    """Run raftctl on the process's arguments and exit.

    ``gc.freeze`` skips the garbage collection at exit. ``os._exit`` would be as fast, but would
    also skip the ``atexit`` handlers.
    """
    gc.set_threshold(OBJECTS_BETWEEN_COLLECTIONS)
    sys.modules[PURE_PYTHON_PROTOBUF] = LazyModule(PURE_PYTHON_PROTOBUF)
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            # It was closed by the caller. The lowest free descriptor is the one that is missing.
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115
    if isinstance(sys.stdout.buffer, io.RawIOBase):
        # With PYTHONUNBUFFERED, as in many containers, Python drops the rest of a partial write.
        sys.stdout = open(sys.stdout.fileno(), "w", closefd=False)  # noqa: SIM115
    try:
        from raftctl.cli import main as run

        run()
    except KeyboardInterrupt:
        # A shell stops its script or loop only if the command was killed by SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
        raise
    finally:
        gc.freeze()


if __name__ == "__main__":
    main()
