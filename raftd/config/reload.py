"""Reloads the settings while the daemon runs."""

import asyncio
import contextlib
import copy
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from raftd.config.daemon_config import ConfigError
from raftd.config.options import BY_KEY, OPTIONS, Adopted, DaemonConfig
from raftd.telemetry import logger as logging
from raftd.telemetry.logger import Log

Step = Callable[[], None]
"""Applies reloaded settings to one component; raises OSError or ValueError on failure."""


class Cluster(Protocol):
    """The cluster-wide settings, which only a leader can change."""

    def overrides(self) -> Mapping[str, Any]:
        """Return the cluster's values that differ from this node's settings, by option name."""

    async def settle(self, seconds: float) -> None:
        """Wait at most ``seconds`` until the settings that this node proposes have an outcome."""


async def _wait_until(event: asyncio.Event | None, end: float) -> None:
    if event is not None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(end):
                await event.wait()


class Reloader:
    def __init__(self, config: DaemonConfig, log: Log) -> None:
        self._config = config
        self._log = log
        self.steps: list[Step] = []
        """Called after every reload, even if no setting changed: the files they name may have.

        A step whose effect cannot be undone must come after all steps that can fail.
        """
        self.on_reload: Callable[[], asyncio.Event | None] = lambda: None
        """Begins a check after every reload, also a refused one; the event is set at its end."""
        self._checked: asyncio.Event | None = None
        self.cluster: Cluster | None = None  # None until the node's data is open.

    def overrides(self) -> Mapping[str, Any]:
        """Return the values that are in force instead of this node's settings, by option name."""
        return self.cluster.overrides() if self.cluster else {}

    async def reload_and_wait(self, seconds: float) -> Adopted:
        """Like `reload`, but wait up to ``seconds`` for the check and the cluster-wide settings."""
        before = self._in_force()
        end = asyncio.get_running_loop().time() + seconds
        try:
            adopted = self.reload()
        except ConfigError:
            await _wait_until(self._checked, end)
            raise
        checked = self._checked
        if self.cluster:
            await self.cluster.settle(seconds)
        await _wait_until(checked, end)
        changed = [
            key
            for key, value in self._in_force().items()
            if key in adopted.changed or value != before[key]
        ]
        return Adopted(changed, adopted.needs_restart)

    def _in_force(self) -> dict[str, Any]:
        overrides = self.overrides()
        return {
            option.key: overrides.get(option.name, getattr(self._config, option.name))
            for option in OPTIONS
        }

    def reload(self) -> Adopted:
        """Reload the file, and adopt the settings that can change while the daemon runs.

        A cluster-wide setting counts as changed only if the cluster has the new value.

        Raises:
            ConfigError: The settings are invalid, or name a file that cannot be used. No setting
                has changed.
        """
        try:
            found = self._config.read_again()
            adopted = self._apply(found)
        except ConfigError as error:
            self._log.error("settings not reloaded", reason=str(error))
            raise
        finally:
            self._checked = self.on_reload()
        self._log.info("settings reloaded", changed=adopted.changed)
        for text in found.warnings:
            self._log.warning("setting adjusted", reason=text)
        if adopted.needs_restart:
            self._log.warning("settings need a restart", keys=adopted.needs_restart)
        return adopted

    def _apply(self, found: DaemonConfig) -> Adopted:
        """Adopt settings in all components; return to the former ones if one component fails."""
        former = copy.copy(self._config)
        adopted = self._config.adopt(found)
        steps = (self._update_logging, *self.steps)
        try:
            for step in steps:
                step()
        except (OSError, ValueError) as error:
            self._config.adopt(former)
            # All steps: a log file that cannot be opened must not hold up renewed certificates.
            for step in steps:
                with contextlib.suppress(OSError, ValueError):
                    step()
            raise ConfigError(str(error)) from None
        overrides = self.overrides()
        changed = [key for key in adopted.changed if BY_KEY[key].name not in overrides]
        return Adopted(changed, adopted.needs_restart)

    def _update_logging(self) -> None:
        logging.set_level(self._config.log_level)
        logging.reopen(self._config.log_file)
