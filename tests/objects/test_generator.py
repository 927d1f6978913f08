"""A short run of the generator; `make objects` is the long one."""

import logging

import pytest

from tests.objects import paths, programs, replay
from tests.objects.__main__ import RELEASE
from tests.objects.run import Calls, Run
from tests.releases.build import build


@pytest.fixture(autouse=True)
def _without_logs():
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


def test_members_agree_with_each_other_with_plain_python_and_with_another_process():
    recordings, missing = [], set(programs.FEATURES)
    for seed in range(200):
        if seed < 10 or missing & Calls(seed).features:
            recordings.append(Run(seed).run())
            missing -= set(recordings[-1].features)
        elif not missing:
            break
    assert not missing
    assert replay.differences([each for each in recordings if "upgrade" not in each.features]) == []


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", [3, 4])
def test_all_ways_to_an_object_agree(seed):
    paths.run(seed)


@pytest.mark.long
def test_cluster_version_2_gives_the_digests_of_release_0_2_0():
    recordings = [Run(seed, programs.DIFFER_IN_0_2_0, 2).run() for seed in range(60)]
    assert replay.differences(recordings, build(RELEASE).program("python")) == []
