"""A broker for Celery without a server: the folder of kombu, with messages that appear whole."""

import time
import uuid
from pathlib import Path

from kombu.transport import filesystem
from kombu.utils.json import dumps


class Channel(filesystem.Channel):
    def _put(self, queue, payload, **_):
        staged = Path(self.data_folder_out, f"{time.monotonic_ns()}_{uuid.uuid4()}")
        staged.write_text(dumps(payload))
        staged.rename(f"{staged}.{queue}.msg")


class Transport(filesystem.Transport):
    Channel = Channel
