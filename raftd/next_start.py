"""Finds out, while a node runs, whether it would start again with the settings that are on disk.

A mistake in a file shows only at the next start, which may be months away and at the worst time.
"""

import asyncio
import contextlib
import copy
import os
from collections.abc import Callable, Sequence
from typing import Final

from raftd.check_config import check_restart
from raftd.config.daemon_config import ConfigError, DaemonConfig
from raftd.storage.data_dir import Folders
from raftd.telemetry.logger import Log
from raftd.transport.listen import bound_addresses
from raftwire.errors import encodable

_LOOK_SECONDS: Final = 2.0
"""How soon an edit of the settings file is noticed."""
CHECK_SECONDS: Final = 60.0
"""How soon other changes are noticed, such as a deleted key. A check with TLS takes some time."""
_PROBLEMS_MAX: Final = 10
_TEXT_MAX: Final = 500


def _for_status(problem: str) -> str:
    """Return a text of bounded length that protobuf accepts, whatever bytes a path has."""
    return encodable(problem[:_TEXT_MAX])


class NextStart:
    """Checks the settings in a thread, and passes the problems to ``report`` after each check."""

    def __init__(
        self,
        config: DaemonConfig,
        token: bytes | None,
        folders: Folders,
        log: Log,
        report: Callable[[tuple[str, ...]], None],
    ) -> None:
        self._config, self._log, self._report = config, log, report
        # A pipe, as in --config <(...), cannot be read twice.
        self._file = config.file if config.file is not None and config.file.is_file() else None
        self._asked = asyncio.Event()
        self._token, self._folders = token, folders
        self._checked = asyncio.Event()
        self._on_disk = config

    def settings(self) -> DaemonConfig:
        """Return the settings of the last check; the running ones if it could not read any."""
        return self._on_disk

    def check_soon(self) -> asyncio.Event:
        """Ask for a check; return an event that is set when its result has been reported."""
        self._asked.set()
        return self._checked

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        known: tuple[str, ...] = ()
        checked_stamp, due = None, loop.time() + CHECK_SECONDS  # The start itself was a check.
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_LOOK_SECONDS if self._file else CHECK_SECONDS):
                    await self._asked.wait()
            stamp = await asyncio.to_thread(self._stamp) if self._file else None
            if not self._asked.is_set() and stamp == checked_stamp and loop.time() < due:
                continue
            self._asked.clear()
            checked, self._checked = self._checked, asyncio.Event()
            checked_stamp, due = stamp, loop.time() + CHECK_SECONDS
            settings, found = await self._check_in_thread()
            self._on_disk = settings or self._config
            problems = tuple(map(_for_status, found[:_PROBLEMS_MAX]))
            self._report(problems)
            checked.set()
            if problems and problems != known:
                self._log.error("settings would prevent a start", reason="; ".join(problems))
            elif known and not problems:
                self._log.info("settings allow a start again")
            known = problems

    async def _check_in_thread(self) -> tuple[DaemonConfig | None, Sequence[str]]:
        while True:
            bound = bound_addresses()
            result = await asyncio.to_thread(self._check, copy.copy(self._config), bound)
            # A port that the starting node has bound meanwhile would look like another's.
            if bound == bound_addresses():
                return result

    def _stamp(self) -> object:
        assert self._file is not None
        try:
            found = os.stat(self._file)
        except OSError as error:
            return error.errno
        return found.st_ino, found.st_size, found.st_ctime_ns

    def _check(
        self, running: DaemonConfig, bound: set[str]
    ) -> tuple[DaemonConfig | None, Sequence[str]]:
        """Return the settings on disk, if they can be read, and their problems."""
        try:
            found = running.read_again()
            return found, check_restart(running, found, self._token, self._folders, bound)
        except ConfigError as error:
            return None, error.problems
        except Exception as error:  # As from a plug-in; it must not stop the node that runs.
            return None, [f"the settings cannot be checked: {error!r}"]
