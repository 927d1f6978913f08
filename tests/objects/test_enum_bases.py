"""The base of an enum decides the keys of its members, so it cannot change."""

import pytest

from tests.objects.changes.run import Run, combinations

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", ["Flag", "IntFlag", "Enum", "IntEnum"])
def test_another_base_is_refused(kind):
    name = f"{kind}: its base changes"
    case = next(case for case, _ in combinations() if case.name == name)
    Run(case, "ReplicatedSet", 1).run()
