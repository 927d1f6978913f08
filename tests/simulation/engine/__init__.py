"""The deterministic simulator: nodes, links, disks and faults on a virtual clock."""
