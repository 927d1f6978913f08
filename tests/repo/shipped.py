"""Forwards to man.tools."""

from man.tools.__main__ import main
from man.tools.tables import metric_names as metric_names

if __name__ == "__main__":
    main()
