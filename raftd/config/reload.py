"""Reads the settings again while the daemon runs."""

from collections.abc import Callable

from raftd.config.daemon_config import ConfigError
from raftd.config.options import Adopted, DaemonConfig
from raftd.telemetry import logger as logging
from raftd.telemetry.logger import Log

Step = Callable[[], None]
"""Updates a part that keeps a copy of settings; raises OSError or ValueError if it cannot."""


class Reloader:
    def __init__(self, config: DaemonConfig, log: Log) -> None:
        self._config = config
        self._log = log
        self.steps: list[Step] = []
        """Called after every reload, also if no setting has changed: files may have."""

    def reload(self) -> Adopted:
        """Read the settings again, and adopt those that can change while the daemon runs.

        Only the file can have changed. After a ConfigError nothing has, or a part of the node could
        not adopt its settings.
        """
        try:
            found = self._config.read_again()
        except ConfigError as error:
            self._log.error("settings not reloaded", reason=str(error))
            raise
        adopted = self._config.adopt(found)
        problems = []
        for step in (self._logging, *self.steps):
            try:
                step()
            except (OSError, ValueError) as error:
                problems.append(str(error))
        self._log.info("settings reloaded", changed=adopted.changed)
        for text in found.warnings:
            self._log.warning("setting adjusted", reason=text)
        if adopted.needs_restart:
            self._log.warning("settings need a restart", keys=adopted.needs_restart)
        if problems:
            self._log.error("settings not reloaded", reason="; ".join(problems))
            raise ConfigError(*problems)
        return adopted

    def _logging(self) -> None:
        logging.set_level(self._config.log_level)
        logging.reopen(self._config.log_file)
