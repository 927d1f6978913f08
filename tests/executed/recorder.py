"""Appends each line of the product to a file when this process first executes it.

coverage.py writes when a process ends, and the torture ends its daemons with SIGKILL. Here a line
is written at once and then never reported again, so a campaign runs at its usual speed.

Python runs this file at its start, so it imports nothing of the project.
"""

import inspect
import sys

_TOOL = 4
"""An id of `sys.monitoring` that debuggers, profilers and coverage.py do not use."""


def start(path, folders):
    """Record the lines inside functions of the files in these folders."""

    def line(code, number):
        if code.co_flags & inspect.CO_OPTIMIZED and code.co_filename.startswith(folders):
            try:
                # Not kept open: a forked daemon closes the descriptors that it has inherited.
                with open(path, "ab", buffering=0) as file:
                    file.write(f"{code.co_filename}:{number}\n".encode())
            except OSError:
                return None  # A fault has left no descriptor or space; try again next time.
        return sys.monitoring.DISABLE

    sys.monitoring.use_tool_id(_TOOL, "executed")
    sys.monitoring.register_callback(_TOOL, sys.monitoring.events.LINE, line)
    sys.monitoring.set_events(_TOOL, sys.monitoring.events.LINE)
