"""Libraries export a large container as they do a plain one."""

import pytest

from tests.objects.changes import exports

pytestmark = pytest.mark.usefixtures("declared")


def _trials(*ends):
    found = [
        pytest.param(*rest, id=name) for name, *rest in exports.trials() if name.endswith(ends)
    ]
    return pytest.mark.parametrize(("trial", "arguments"), found)


@_trials("dump(x) of self.it = table", "yaml.dump(x) of keys")
def test_yaml_neither_refuses_nor_tags_a_large_container(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(3)
@_trials("")
def test_an_export_is_that_of_a_plain_container(trial, arguments):
    trial(*arguments)
