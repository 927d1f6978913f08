"""Renamed classes are still found under their old names."""

from pkgutil import resolve_name

import pytest

from raftwire import _old_names, admin


@pytest.mark.parametrize(("old", "new"), _old_names._MOVED.items())
def test_an_old_name_is_the_new_class(old, new):
    assert resolve_name(old) is resolve_name(new)


def test_other_names_are_still_missing():
    assert not hasattr(admin, "Requests")
