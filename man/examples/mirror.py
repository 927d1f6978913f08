"""Keep a copy of the keys below config/, and print it after each change."""

import sys

from raftwire import Client
from raftwire.kv import KvWatchEvent

with Client(*sys.argv[1:]) as client:
    pairs = client.kv.range("config/")
    config = {pair.key: pair.value for pair in pairs}
    print(config, flush=True)
    for change in client.kv.watch("config/", prefix=True, start_revision=pairs.revision + 1):
        if change.type == KvWatchEvent.DELETE:
            config.pop(change.kv.key, None)
        else:
            config[change.kv.key] = change.kv.value
        print(config, flush=True)
