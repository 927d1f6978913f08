"""Parses the conditions and steps of ``raftctl kv txn``."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Callable, Iterable
from typing import Any, Final

import click

from raftwire import kv as wire
from raftwire.proto.kv_pb2 import KvCompare

_TARGETS: Final = {
    "version": "version",
    "ver": "version",
    "create": "create_revision",
    "create_revision": "create_revision",
    "mod": "mod_revision",
    "mod_revision": "mod_revision",
    "lease": "lease",
    "value": "value",
    "val": "value",
}
_RELATIONS: Final = {"=": "EQUAL", "==": "EQUAL", ">": "GREATER", "<": "LESS", "!=": "NOT_EQUAL"}

_QUOTED: Final = r"""'[^']*'|"(?:[^"\\]|\\.)*" """.strip()
_WORD: Final = re.compile(rf"""(?:{_QUOTED}|\\.|[^ \t\r\n'"\\])+""", re.DOTALL)
_ETCD_CONDITION: Final = re.compile(rf"\s*(\w+)\(({_QUOTED})\)\s*(==?|!=|<|>)(.*)", re.DOTALL)
"""A condition as etcdctl writes it: ``mod("key") > "0"``."""


class TxnParser:
    """Builds a transaction from text; ``warn`` is called for words that may be misread."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn

    def parts(
        self, conditions: Iterable[str], success: Iterable[str], failure: Iterable[str]
    ) -> bytes:
        return wire.txn(
            [self._condition(each) for each in conditions],
            [self._step(each) for each in success],
            [self._step(each) for each in failure],
        )

    def script(self, text: str) -> bytes:
        """Parse conditions, steps and other steps, each group ended by an empty line."""
        groups: list[list[str]] = [[]]
        for line in text.split("\n"):
            if not line.strip():
                groups.append([])
            elif not line.lstrip().startswith("#"):
                groups[-1].append(line)
        groups += [[], []]
        conditions, success, failure, *rest = groups
        if extra := [line for group in rest for line in group]:
            raise click.UsageError(
                f"{extra[0]!r} follows the third empty line, which ends a transaction"
            )
        for line in conditions:
            if line.split()[0].lower() in ("put", "del", "delete", "get"):
                raise click.UsageError(
                    f"{line!r} is a step, but is among the conditions: put an empty line "
                    "before the steps, also if there is no condition"
                )
        if failure and not conditions:
            raise click.UsageError(
                f"{failure[0]!r} would never be carried out: it follows the second empty line, "
                "and there is no condition that could fail"
            )
        if not (conditions or success):
            self._warn("the transaction is empty: give --if, --then or --else, or pipe one in")
        return self.parts(conditions, success, failure)

    def _condition(self, text: str) -> KvCompare:
        etcd = _ETCD_CONDITION.fullmatch(text)
        try:
            name, key, relation, wanted = self._words(" ".join(etcd.groups()) if etcd else text)
            target = _TARGETS[name.lower()]
            fields: dict[str, Any] = {
                target: os.fsencode(wanted) if target == "value" else int(wanted)
            }
            return KvCompare(key=os.fsencode(key), relation=_RELATIONS[relation], **fields)
        except KeyError, ValueError:
            raise click.UsageError(
                f"{text!r} is not a condition; write version, create, mod, lease or value, a key, "
                "=, !=, < or >, and what to compare with, as in 'version KEY = 0'"
            ) from None

    def _step(self, text: str) -> bytes:
        try:
            verb, *words = self._words(text)
            if option := next((each for each in words if re.match("--[a-z]", each)), ""):
                self._warn(f"{option!r} in {text!r} is taken as a key or value, not as an option")
            match [os.fsencode(each) for each in (verb.lower(), *words)]:
                case b"put", key, value:
                    return wire.put(key, value)
                case b"put", key, value, lease:
                    return wire.put(key, value, lease=int(lease))
                case b"del" | b"delete", key:
                    return wire.delete(key)
                case b"get", key:
                    return wire.look(key)
        except ValueError:
            pass
        raise click.UsageError(
            f"{text!r} is not a step; write 'put KEY VALUE [LEASE]', 'del KEY' or 'get KEY', with "
            "quotes around a word that has spaces or a quote"
        )

    def _words(self, text: str) -> list[str]:
        """Split text as a shell does, but keep a JSON object or array as it is written."""
        words = []
        while rest := text.lstrip(" \t\r\n"):
            if end := _end_of_json(rest):
                words.append(rest[:end])
            elif found := _WORD.match(rest):
                end = found.end()
                words.append(self._unquoted(found[0]))
            else:
                raise ValueError("a quote is not closed")
            text = rest[end:]
        return words

    def _unquoted(self, written: str) -> str:
        (word,) = shlex.split(written)
        if word != written and not re.fullmatch(_QUOTED, written, re.DOTALL):
            self._warn(
                f"{written} is read as {word}; to keep its quotes and backslashes, write "
                f"{shlex.quote(written)}"
            )
        return word


def _end_of_json(text: str) -> int:
    """Return the length of the JSON object or array that is the first word of text; 0: none."""
    if text[0] not in "{[":
        return 0
    try:
        end = json.JSONDecoder().raw_decode(text)[1]
    except ValueError, RecursionError:
        return 0
    return end if not text[end : end + 1].strip() else 0
