"""Torture of programs that embed their nodes and call replicated objects.

``program.py`` is such a program. Its objects are in modules that each offer ``make()``, and
``draw(rng)`` for a method with arguments. Every method takes the call's id first, and tells its
*position*, the number of calls that have changed the object: first in its result, or in the
arguments of its exception. ``history.py`` checks the calls against the same module as plain Python.
"""
