"""The profile ``operator``: membership commands at any moment, among lasting handicaps.

``python -m tests.simulation --profile operator`` runs it. `network` has the handicaps, `commands`
the operator's requests, and `scenario` the order of events and the properties.
"""
