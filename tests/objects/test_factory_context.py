"""A recorded default is the one that a method gets, whichever thread has started the node."""

import pytest

from tests.objects.changes import factories


@pytest.mark.parametrize("kind", ["dataclass", "pydantic model"])
def test_the_decimal_context_of_the_program_changes_no_default(declared, kind):
    factories.add_rounded_field(kind)
