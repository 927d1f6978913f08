"""A generator of classes that change while a cluster runs: `make class-changes`.

kinds.py    every kind of declared class, with the releases that each change makes of it
places.py   the replicated object that holds the values, and the places in it
cluster.py  three members with their own code, and the checks of a node that proposes
run.py      one combination and seed: calls, upgrades, rollbacks, restarts and snapshots
reach.py    the ways around the log to a member's own copy, and the cost of a first item
caches.py   the usual private caches under reads, calls, restarts and snapshots
callbacks.py  closures and listeners that read the object during random calls
listings.py  lists and iterators of large collections, beside changes and threads
exports.py  large containers in YAML, JSON and pickle
pickles.py  objects without a node that release 0.3.0 has pickled
missing.py  nested values that a member without their classes keeps or moves
histories.py  several releases of a class that is in the defaults of another

It uses only what release 0.3.0 has too, so that it can be shown to find that release's faults.
"""
