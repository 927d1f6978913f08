"""Reloads the settings while the daemon runs."""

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
        """Called after every reload, even if no setting changed: the files they name may have."""

    def reload(self) -> Adopted:
        """Reload the file, and adopt the settings that can change while the daemon runs.

        Raises:
            ConfigError: The file is invalid and nothing has changed, or one component could not
                apply its new settings.
        """
        try:
            found = self._config.read_again()
        except ConfigError as error:
            self._log.error("settings not reloaded", reason=str(error))
            raise
        adopted = self._config.adopt(found)
        problems = []
        for step in (self._update_logging, *self.steps):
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

    def _update_logging(self) -> None:
        logging.set_level(self._config.log_level)
        logging.reopen(self._config.log_file)
