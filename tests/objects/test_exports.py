"""Libraries export a large container as they do a plain one."""

import pytest

from tests.objects.changes import exports
from tests.objects.trials import each_trial

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(2)
@each_trial(exports, r"dump\(x\) of self.it = table$", r"(yaml.dump\(x|Catching)\) of keys$")
def test_yaml_neither_refuses_nor_tags_a_large_container(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(3)
@each_trial(exports)
def test_an_export_is_that_of_a_plain_container(trial, arguments):
    trial(*arguments)
