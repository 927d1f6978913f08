"""``make upgrade``. The files are not named test_*: they need git and a package index."""
