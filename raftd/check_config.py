"""Checks the files, directories and groups that the settings name."""

import os

from raftd.config.daemon_config import DaemonConfig
from raftd.service.access import group_id
from raftd.transport.tls import SecurityError, load


def check_environment(config: DaemonConfig, *, data: bool = True) -> list[str]:
    """Return what is wrong with the files that are named; ``data``: and with the data directory."""
    problems = _check_data_dir(config) if data else []
    folder = config.log_file.parent if config.log_file is not None else None
    if folder is not None and not os.access(folder, os.W_OK | os.X_OK):
        problems.append(f"--log-file: {folder} is not a directory to write to")
    if config.tls:
        try:
            load(config, 0)
        except SecurityError as error:
            problems.append(str(error))
    for flag, name in (
        ("--admin-group", config.admin_group),
        ("--admin-readonly-group", config.admin_readonly_group),
    ):
        if name is not None and group_id(name) is None:
            problems.append(f"{flag}: there is no group {name} on this host")
    return problems


def _check_data_dir(config: DaemonConfig) -> list[str]:
    directory = os.path.abspath(config.data_dir)
    # os.path answers False for what this user may not even see; Path raises.
    parent = directory
    while not os.path.exists(parent):
        parent = os.path.dirname(parent)
    if parent == directory and not os.path.isdir(directory):
        return [f"--data-dir {directory} is not a directory"]
    if not os.access(parent, os.R_OK | os.W_OK | os.X_OK):
        return [
            f"--data-dir {directory}: {parent} may not be read and written by user {os.geteuid()}"
        ]
    if parent != directory and config.bootstrap == "never":
        return [
            f"--data-dir {directory} does not exist, and --bootstrap never makes none: is it the "
            "right one, and is its disk mounted?"
        ]
    return []
