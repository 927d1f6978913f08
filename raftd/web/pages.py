"""The pages of the HTTP port: metrics, probes, and a live page of the cluster.

``/livez`` concerns this process alone: a node without a quorum must not be restarted. ``/readyz``
says whether the node is in sync and serves reads and writes; it fails as soon as a stop begins.
"""

import base64
import hashlib
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftd.member import Member
from raftd.process.watchdog import Watchdog
from raftd.web.hosts import OwnHosts
from raftd.web.overview import Overview as Overview
from raftd.web.server import METRICS_KIND, Answer, Request
from raftwire.errors import on_one_line

_PATHS: Final = ("/", "/livez", "/metrics", "/readyz", "/status", "/status.json")


class Pages:
    def __init__(
        self, member: Member, watchdog: Watchdog, overview: Overview, metrics: Callable[[], str]
    ) -> None:
        self._member, self._watchdog = member, watchdog
        self._overview, self._metrics = overview, metrics
        self._page, policy = load_page()
        self._policy = {"Content-Security-Policy": policy}
        self._hosts = OwnHosts(member.config)

    async def answer(self, request: Request) -> Answer:
        if request.path not in _PATHS:
            return Answer(404, f"there is {', '.join(_PATHS)}\n".encode())
        if request.method not in ("GET", "HEAD"):
            return Answer(405, b"only GET\n", headers={"Allow": "GET, HEAD"})
        host = request.headers.get("host", "")
        if request.path in ("/", "/status", "/status.json") and host not in self._hosts:
            # Otherwise any web page could read this one by DNS rebinding.
            return Answer(421, b"use this host's address, or the name in --advertise\n")
        match request.path:
            case "/livez" if self._watchdog.moving:
                return Answer(200, b"alive\n")
            case "/livez":
                return Answer(
                    503, b"the node has stalled: no ticks, or a disk that does not answer\n"
                )
            case "/metrics":
                return Answer(200, self._metrics().encode(), METRICS_KIND)
            case "/readyz":
                return self._ready()
            case "/status" | "/status.json":
                shown = await self._overview.get()
                return Answer(200, json.dumps(shown).encode(), "application/json")
        return Answer(200, self._page, "text/html; charset=utf-8", self._policy)

    def _ready(self) -> Answer:
        health = self._member.health()
        if self._member.consensus.closing:
            return Answer(503, b"stopping\n")
        text = "".join(on_one_line(f"{each.text}: {each.advice}") + "\n" for each in health.reasons)
        return Answer(200 if health.ready else 503, (text or "ready\n").encode())


def load_page() -> tuple[bytes, str]:
    """Return the live page, and the policy that lets a browser run its own code and no other."""
    page = Path(__file__).with_name("page.html").read_bytes()
    hashes = {
        tag: " ".join(
            f"'sha256-{base64.b64encode(hashlib.sha256(found).digest()).decode()}'"
            for found in re.findall(rb"<%b>(.*?)</%b>" % (tag, tag), page, re.DOTALL)
        )
        for tag in (b"script", b"style")
    }
    return page, (
        f"default-src 'none'; script-src {hashes[b'script']}; style-src {hashes[b'style']}; "
        "connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; "
        "frame-ancestors 'none'"
    )
