"""A short run of the generator; `make objects` is the long one."""

import logging

import pytest

from tests.objects import paths, programs, replay
from tests.objects.__main__ import RELEASE
from tests.objects.run import Run
from tests.releases.build import build


@pytest.fixture(autouse=True)
def _without_logs():
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


def test_members_agree_with_each_other_with_plain_python_and_with_another_process():
    recordings = [Run(seed).run() for seed in range(24)]
    assert {name for each in recordings for name in each.features} == set(programs.FEATURES)
    assert replay.differences([each for each in recordings if "upgrade" not in each.features]) == []


@pytest.mark.parametrize("seed", [3, 4])
def test_all_ways_to_an_object_agree(seed):
    paths.run(seed)


@pytest.mark.long
def test_cluster_version_2_gives_the_digests_of_release_0_2_0():
    recordings = [Run(seed, programs.DIFFER_IN_0_2_0, 2).run() for seed in range(60)]
    assert replay.differences(recordings, build(RELEASE).program("python")) == []
