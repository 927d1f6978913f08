"""Reloads the settings while the daemon runs."""

import contextlib
import copy
from collections.abc import Callable

from raftd.config.daemon_config import ConfigError
from raftd.config.options import Adopted, DaemonConfig
from raftd.telemetry import logger as logging
from raftd.telemetry.logger import Log

Step = Callable[[], None]
"""Applies reloaded settings to one component; raises OSError or ValueError on failure."""


class Reloader:
    def __init__(self, config: DaemonConfig, log: Log) -> None:
        self._config = config
        self._log = log
        self.steps: list[Step] = []
        """Called after every reload, even if no setting changed: the files they name may have.

        A step whose effect cannot be undone must come after all steps that can fail.
        """

    def reload(self) -> Adopted:
        """Reload the file, and adopt the settings that can change while the daemon runs.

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
        return adopted

    def _update_logging(self) -> None:
        logging.set_level(self._config.log_level)
        logging.reopen(self._config.log_file)
