"""A generator of replicated classes and calls: `make objects`.

programs.py  writes the classes of a seed, and draws arguments
observe.py   describes all that a method can see of an object
plain.py     runs the same classes as plain Python objects: the oracle
members.py   applies a log as a member does, with restarts and snapshots
run.py       one seed: three members and the oracle, compared after every entry
replay.py    a member in another process: another hash seed, Python or release
paths.py     the same calls through Node, BlockingNode, SharedNode and ObjectClient
changes/     another generator: declared classes that change while the cluster runs
"""
