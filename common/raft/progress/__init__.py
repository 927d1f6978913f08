"""The followers' progress, and the quorums that are computed from it."""

from raft.progress.configuration import Configuration as Configuration
from raft.progress.inflights import Inflights as Inflights
from raft.progress.progress import (
    CatchUp as CatchUp,
    Progress as Progress,
    ProgressState as ProgressState,
)
from raft.progress.progress_set import ProgressSet as ProgressSet
from raft.progress.quorum import CandidacyStatus as CandidacyStatus
