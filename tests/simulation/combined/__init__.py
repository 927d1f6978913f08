"""All mechanisms at once: ``python -m tests.simulation --profile combined``.

Each seed switches on a random subset of `swarm.MECHANISMS`; the other profiles are fixed subsets.
`run` has the order of events, `node` the daemon with its snapshots, `transfers` their connections,
and `failpoints` the crashes amid them. Each other module has mechanisms with their properties.
"""
