"""All planted bugs: the modules imported here add them to `MUTANTS`."""

from tests.mutation.planted import (  # noqa: F401
    mutants_bounds,
    mutants_combined,
    mutants_daemon,
    mutants_found,
    mutants_membership,
    mutants_raft,
    rollback_mutants,
)
from tests.mutation.planted.mutants import MUTANTS

__all__ = ["MUTANTS"]
