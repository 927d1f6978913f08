"""A second rename must declare the first name, and the refusal says so."""

import pytest

from tests.objects.changes.run import Run, combinations

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(1)
@pytest.mark.parametrize("change", ["is renamed again", "is renamed from its second name"])
@pytest.mark.parametrize("part", ["dataclass: a field", "Enum: a member"])
def test_a_second_rename(part, change):
    case = next(case for case, _ in combinations() if case.name == f"{part} {change}")
    Run(case, "ReplicatedDict", 1).run()
