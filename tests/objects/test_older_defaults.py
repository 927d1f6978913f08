"""Rows may lack a field, or keep it apart as a default; checks must still find its value."""

import pytest

from tests.objects.changes.cluster import Cluster
from tests.objects.changes.older_defaults import release, roll, trials

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize(
    ("run", "form"), [pytest.param(*trial, id=name) for name, *trial in trials()]
)
def test_a_release_must_read_the_defaults_of_older_values(run, form):
    run(*form)


def test_no_schema_erases_a_default_inside_a_default():
    cluster = Cluster(release("", "Inner()"), 3)
    node, working = cluster.nodes[0], release("Mail('a')", "Inner()")
    cluster.call(node, "make")
    roll(cluster, working.replace("mail.text", "not_set_up"))
    cluster.raise_version(4)
    roll(cluster, working)
    assert cluster.call(node, "use")[0].part.part.text == "a"


def test_a_default_may_contain_its_own_class():
    field = "\n    next: object = dataclasses.field(default_factory=lambda: Inner(None, None))"
    cluster = Cluster(release("Kind.B" + field, ""))
    roll(cluster, later := release("None" + field, ""))
    roll(cluster, later.replace("STRICT = False", "STRICT = True"))
