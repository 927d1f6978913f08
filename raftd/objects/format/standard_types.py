"""The immutable types of the standard library that can be stored, each as a JSON payload."""

import base64
import decimal
import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

from raftd.objects.format.features import lacking

Moment = TypeVar("Moment", datetime, time)

DECIMAL_CONTEXT: Final = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)
"""Python's default, written out because a program can change ``decimal.DefaultContext``."""

_ZONE_KEY: Final = re.compile(r"[\w+-]+(/[\w+-]+)*", re.ASCII)


def find_zone(key: str) -> ZoneInfo | None:
    """Return a time zone of this host; None if it has none of this name."""
    try:
        return ZoneInfo(key) if _ZONE_KEY.fullmatch(key) else None
    except LookupError, ValueError, OSError:
        return None


class RecordedZone(tzinfo):
    """A zone that this host lacks, or that has another offset here than where a time was stored.

    It gives the stored time its stored offset, so that it is the same instant on every member.
    """

    def __init__(self, key: str, local: datetime | None, offset: timedelta | None) -> None:
        self.key = key
        self._local = local
        self._offset = offset

    def _real(self) -> ZoneInfo:
        return find_zone(self.key) or lacking(f"the time zone {self.key} (package tzdata)")

    def _is_recorded(self, moment: datetime | None) -> bool:
        return self._local == (moment and moment.replace(tzinfo=None))

    def utcoffset(self, moment: datetime | None, /) -> timedelta | None:
        if self._is_recorded(moment):
            return self._offset
        return None if moment is None else self._real().utcoffset(moment)

    def dst(self, moment: datetime | None, /) -> timedelta | None:
        return self._real().dst(moment)

    def tzname(self, moment: datetime | None, /) -> str | None:
        return self._real().tzname(moment)

    def fromutc(self, moment: datetime, /) -> datetime:
        return self._real().fromutc(moment.replace(tzinfo=self._real()))

    def __reduce__(self) -> tuple[Any, ...]:
        return RecordedZone, (self.key, self._local, self._offset)

    def __str__(self) -> str:
        return self.key

    def __repr__(self) -> str:
        return f"zoneinfo.ZoneInfo(key={self.key!r})"


def _write_moment(moment: datetime | time) -> Any:
    """Return ISO 8601 text, with what that lacks. A zone of another library becomes its offset."""
    zone, details = moment.tzinfo, dict[str, Any]()
    if moment.fold:
        details["fold"] = 1
    if isinstance(zone, (ZoneInfo, RecordedZone)) and zone.key:
        details["zone"] = zone.key
    elif isinstance(zone, timezone) and len(arguments := zone.__getinitargs__()) > 1:  # type: ignore[attr-defined]
        details["name"] = arguments[1]
    return [moment.isoformat(), details] if details else moment.isoformat()


def _read_moment(kind: type[Moment], payload: Any) -> Moment:
    if type(payload) is str:
        return kind.fromisoformat(payload)
    text, details = payload
    moment = kind.fromisoformat(text).replace(fold=details.get("fold", 0))
    offset = moment.utcoffset()
    if "name" in details and offset is not None:
        return moment.replace(tzinfo=timezone(offset, details["name"]))
    if "zone" not in details:
        return moment
    zone = find_zone(details["zone"])
    if zone is not None and moment.replace(tzinfo=zone).utcoffset() == offset:
        return moment.replace(tzinfo=zone)
    local = None if kind is time else datetime.fromisoformat(text).replace(tzinfo=None)
    return moment.replace(tzinfo=RecordedZone(details["zone"], local, offset))


class StandardType(NamedTuple):
    """How the values of a type are stored. The tag is part of the stored data."""

    tag: str
    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


BY_TYPE: Final[dict[type, StandardType]] = {
    bytes: StandardType(
        "bytes",
        lambda value: base64.b64encode(value).decode(),
        lambda text: base64.b64decode(text, validate=True),
    ),
    datetime: StandardType("datetime", _write_moment, lambda found: _read_moment(datetime, found)),
    time: StandardType("time", _write_moment, lambda found: _read_moment(time, found)),
    date: StandardType("date", date.isoformat, date.fromisoformat),
    timedelta: StandardType(
        "timedelta",
        lambda value: [value.days, value.seconds, value.microseconds],
        lambda parts: timedelta(*parts),
    ),
    decimal.Decimal: StandardType(
        "Decimal",
        DECIMAL_CONTEXT.to_sci_string,
        lambda text: decimal.Decimal(text, DECIMAL_CONTEXT.copy()),
    ),
    UUID: StandardType("UUID", str, UUID),
}
BY_TAG: Final = {standard.tag: standard for standard in BY_TYPE.values()}
