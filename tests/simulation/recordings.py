"""Files with recordings of failing runs, which are kept as regression tests.

A recording has the actions that cause the failure and the random numbers drawn during them, so it
does not depend on the schedule of a seed, which may change. Violations of liveness have no actions:
the seed is run again with the settings in the file.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any, Final

from tests.harness.checkers import Violation
from tests.simulation.engine.record import Replayed, Step
from tests.simulation.engine.run import run_settings
from tests.simulation.engine.swarm import Settings

REGRESSIONS: Final = Path(__file__).parent / "regressions"
"""The recordings of corrected bugs."""


@dataclass(frozen=True, slots=True)
class Recording:
    """A failing run.

    Attributes:
        seed, commit: The seed, and the commit on which it failed.
        violation: The violated property.
        settings: The settings of the run.
        draws: Election timeouts drawn before the first action.
        steps: The actions; none: run the seed.
        mutant: The planted bug that makes it fail; "": the harness was wrong.
    """

    seed: int
    commit: str
    violation: str
    settings: Settings
    draws: Sequence[int] = ()
    steps: Sequence[Step] = ()
    mutant: str = ""

    @property
    def check(self) -> str:
        """The id of the check that failed."""
        return self.violation.partition(":")[0]

    def play(self) -> Violation | None:
        """Replay the recording; return the violation, if any."""
        if not self.steps:
            return run_settings(self.seed, self.settings).violation
        return Replayed(self.settings, self.draws, self.steps).violation

    def describe(self) -> Iterator[str]:
        """Replay the recording; yield its actions and the violation as text."""
        lines: list[str] = []
        if self.steps:
            violation = Replayed(self.settings, self.draws, self.steps, lines.append).violation
        else:
            lines = [f"seed {self.seed} with {self.settings}"]
            violation = self.play()
        previous, times = "", 0
        for line in [*lines, ""]:
            if line == previous:
                times += 1
                continue
            if previous:
                yield f"  {previous}" + (f" ({times} times)" if times > 1 else "")
            previous, times = line, 1
        yield f"  {violation or 'no violation'}"

    def write(self, file: Path) -> None:
        """Write the recording, one action in each line."""
        head = {
            "seed": self.seed,
            "commit": self.commit,
            "violation": self.violation,
            "mutant": self.mutant,
            "settings": asdict(self.settings),
            "draws": list(self.draws),
        }
        lines = [f" {json.dumps(key)}: {json.dumps(value)}" for key, value in head.items()]
        steps = [f"  {json.dumps([_plain(action), list(drawn)])}" for action, drawn in self.steps]
        lines.append(' "steps": [' + ("\n" + ",\n".join(steps) + "\n ]" if steps else "]"))
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def read(file: Path) -> Recording:
    """Read a recording; settings that no longer exist are ignored."""
    values = json.loads(file.read_text())
    known = {one.name for one in fields(Settings)}
    given = {name: value for name, value in values["settings"].items() if name in known}
    given["priorities"] = {int(k): v for k, v in given.get("priorities", {}).items()}
    settings = Settings()
    for name, value in given.items():
        setattr(settings, name, tuple(value) if isinstance(value, list) else value)
    return Recording(
        values["seed"],
        values["commit"],
        values["violation"],
        settings,
        values["draws"],
        [(_unplain(action), list(drawn)) for action, drawn in values["steps"]],
        values.get("mutant", ""),
    )


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, dict):
        return {"dict": {key: _plain(one) for key, one in value.items()}}
    if isinstance(value, tuple | list):
        return [_plain(one) for one in value]
    return value


def _unplain(value: Any) -> Any:
    if isinstance(value, dict):
        if "bytes" in value:
            return bytes.fromhex(value["bytes"])
        return {key: _unplain(one) for key, one in value["dict"].items()}
    if isinstance(value, list):
        return tuple(_unplain(one) for one in value)
    return value
