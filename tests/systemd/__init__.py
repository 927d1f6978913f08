"""The operations page and the shipped unit under a real systemd: `make systemd`."""
