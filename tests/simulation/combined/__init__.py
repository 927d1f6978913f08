"""All mechanisms at once: ``python -m tests.simulation --profile combined``.

Each seed switches on a random subset of `swarm.MECHANISMS`; the other profiles are fixed subsets.
`run` has the order of events, `node` the daemon with its snapshots, and `transfers` their
connections. Each other module has mechanisms with the properties that belong to them.
"""
