"""Requests about the daemon as a process: its settings, its log level, its events, its metrics."""

import asyncio
from collections.abc import AsyncIterator, Callable

from google.protobuf.message import Message

from raftd.config.daemon_config import ConfigError
from raftd.config.options import OPTIONS, DaemonConfig
from raftd.config.reload import Reloader
from raftd.service.handler import Caller, Handler, seconds_of
from raftd.telemetry import logger as logging
from raftd.telemetry.events import EventLog
from raftd.telemetry.logger import Log
from raftwire.admin import Request
from raftwire.errors import AdminError, Code, encodable
from raftwire.proto import admin_pb2 as pb

_EVENTS_PER_ANSWER = 100


class ProcessService:
    """Serves the requests that do not involve Raft.

    Args:
        metrics: Returns Prometheus' text.
        next_settings: Returns the settings that a restart would read; None if there is no file.
    """

    def __init__(
        self,
        config: DaemonConfig,
        reloader: Reloader,
        events: EventLog,
        metrics: Callable[[], str],
        log: Log,
        next_settings: Callable[[], DaemonConfig] | None = None,
    ) -> None:
        self._settings = config
        self._next_settings = next_settings or (lambda: config)
        self._reloader = reloader
        self._event_log = events
        self._metrics_text = metrics
        self._log = log
        self._level_timer: asyncio.TimerHandle | None = None
        self.handlers: dict[str, Handler] = {
            "loglevel": self._loglevel,
            "config": self._config,
            "reload": self._reload,
            "metrics": self._metrics,
            "events": self._events,
        }

    async def _loglevel(self, caller: Caller, request: Request) -> Message:
        wanted, previous = request.loglevel, logging.level()
        if wanted.level:
            if wanted.level not in logging.LEVELS:
                raise AdminError(
                    Code.INVALID_REQUEST,
                    f"{wanted.level!r} is not a log level; there are {', '.join(logging.LEVELS)}",
                )
            self._set_level(wanted.level, wanted.for_ms / 1000)
        return pb.LogLevelReply(level=logging.level(), previous=previous)

    def _set_level(self, level: str, seconds: float) -> None:
        """Log from ``level`` up; return to the configured level after ``seconds``, unless 0."""
        if self._level_timer is not None:
            self._level_timer.cancel()
            self._level_timer = None
        logging.set_level(level)
        self._log.info("log level set", level=level, seconds=seconds)
        if seconds:
            # Not back to the previous level: two such requests may overlap.
            self._level_timer = asyncio.get_running_loop().call_later(
                seconds, lambda: self._set_level(self._settings.log_level, 0)
            )

    async def _config(self, caller: Caller, request: Request) -> Message:
        overrides = self._reloader.overrides()
        items = [
            pb.ConfigItem(
                key=option.key,
                value=_text(
                    option.shown(overrides.get(option.name, getattr(self._settings, option.name)))
                ),
                default_value=_text(option.shown(option.default)),
                origin="cluster"
                if option.name in overrides
                else encodable(self._settings.origins[option.name]),
                reloadable=option.reload,
            )
            for option in OPTIONS
        ]
        upcoming = self._next_settings()
        next_values = {
            option.key: _text(option.shown(value))
            for option in OPTIONS
            if (value := getattr(upcoming, option.name)) != getattr(self._settings, option.name)
        }
        return pb.ConfigReply(items=items, next_values=next_values)

    async def _reload(self, caller: Caller, request: Request) -> Message:
        try:
            # Half the time: without a quorum, the other settings must still be reported.
            adopted = await self._reloader.reload_and_wait(seconds_of(request) / 2)
        except ConfigError as error:
            raise AdminError(
                Code.INVALID_REQUEST,
                "the settings cannot be taken over: " + "; ".join(error.problems),
                hint="correct them and reload again; raftd --check-config checks them",
            ) from None
        return pb.ReloadReply(changed=adopted.changed, needs_restart=adopted.needs_restart)

    async def _metrics(self, caller: Caller, request: Request) -> Message:
        return pb.MetricsReply(text=self._metrics_text())

    async def _events(self, caller: Caller, request: Request) -> AsyncIterator[Message]:
        since = request.events.since
        first = True
        while True:
            found = self._event_log.after(since)[:_EVENTS_PER_ANSWER]
            if found or first:
                first = False
                since = found[-1].sequence if found else since
                yield pb.EventsReply(
                    events=[
                        pb.Event(
                            sequence=event.sequence,
                            time_ms=event.time_ms,
                            kind=event.kind,
                            message=event.name,
                            level=event.level,
                            fields=event.fields,
                        )
                        for event in found
                    ]
                )
            if len(found) == _EVENTS_PER_ANSWER:
                await asyncio.sleep(0)
                continue
            if not request.events.follow:
                return
            await self._event_log.more(since)


def _text(value: object) -> str:
    """Return a value of the settings in one line."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, dict):
        return ",".join(f"{key}={item}" for key, item in value.items())
    if isinstance(value, list):
        return ",".join(map(str, value))
    return encodable(str(value))  # A path need not be UTF-8.
