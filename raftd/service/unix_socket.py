"""The admin socket, for clients on this host.

The socket file is made under a hidden name, given its mode, and only then moved to its name, so
that no client can connect before it is protected. The kernel reports each client's user.
"""

import asyncio
import errno
import os
import socket
import stat
from pathlib import Path
from typing import Final

from raftd.config.daemon_config import DaemonConfig
from raftd.service.access import group_id, is_owner
from raftd.service.connection import AdminConnection as AdminConnection, Connections
from raftd.service.service import Service
from raftd.storage.data_dir import dead_link
from raftd.telemetry.logger import Log
from raftd.transport.listen import serve
from raftwire import limits

_KEEP_SECONDS: Final = 1.0
"""Interval of the check that the socket's file still exists."""


class SocketInUse(Exception):
    """A process listens on the admin socket's path already, or the path is not a socket."""


class AdminServer(Connections):
    """The connections of a node's clients, and the Unix socket at which local ones connect."""

    def __init__(self, config: DaemonConfig, service: Service, log: Log) -> None:
        super().__init__(config, service)
        self._log = log
        self._accepting: asyncio.Task[None] | None = None
        self._connecting: set[asyncio.Task[object]] = set()
        self._inode: tuple[int, int] | None = None
        self._keeper: asyncio.Task[None] | None = None
        self._path = Path(os.path.abspath(config.admin_socket))
        self._links = list(filter(os.path.islink, self._path.parents))

    async def listen(self) -> None:
        """Make the socket and listen; make it again whenever its file has been removed."""
        self._make_socket()
        self._keeper = asyncio.create_task(self._keep_socket(), name="admin socket")

    async def _keep_socket(self) -> None:
        while True:
            await asyncio.sleep(_KEEP_SECONDS)
            if self._file_exists():
                continue
            try:
                # A folder in the place of a removed link could pass for a new node's directory.
                for link in self._links:
                    link.stat()
                former = self._accepting
                self._make_socket()
            except (OSError, SocketInUse) as error:
                self._log.warning("admin socket missing", path=str(self._path), reason=str(error))
            else:
                if former is not None:
                    former.cancel()
                self._log.warning("admin socket made again", path=str(self._path))

    def _file_exists(self) -> bool:
        try:
            found = self._path.lstat()
        except OSError:
            return False
        return self._inode == (found.st_dev, found.st_ino)

    def _make_socket(self) -> None:
        path = self._path
        refuse_dead_link(path.parent)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        require_safe(path.parent)
        if is_stale(path):
            path.unlink(missing_ok=True)
        temporary = path.with_name(f".{path.name[:40]}.{os.getpid()}")
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            # Set the mode before bind. Changing the umask would affect other threads.
            os.fchmod(sock.fileno(), 0o600)
            # Relative to its directory: the temporary name must not exceed bind's limit for a path.
            _bind(sock, temporary)
            sock.listen(limits.ADMIN_BACKLOG)
            temporary.chmod(self._config.admin_mode)
            self._give_to_group(temporary)
            temporary.replace(path)
            found = path.lstat()
            self._inode = (found.st_dev, found.st_ino)
            # Not by create_unix_server, which accepts a whole backlog before one can be refused,
            # and looks up the name that was bound, which is gone.
            self._accepting = serve(sock, self._accepted)
        except BaseException:
            sock.close()
            temporary.unlink(missing_ok=True)
            raise

    def _accepted(self, sock: socket.socket, _address: object) -> None:
        def ended(task: asyncio.Task[object]) -> None:
            self._connecting.discard(task)
            if task.cancelled() or task.exception() is not None:
                sock.close()

        task = asyncio.create_task(
            self._loop.connect_accepted_socket(lambda: AdminConnection(self), sock)
        )
        self._connecting.add(task)
        task.add_done_callback(ended)

    def _give_to_group(self, path: Path) -> None:
        name = self._config.admin_group
        if name is None:
            return
        group = group_id(name)
        if group is None:
            raise OSError(errno.EINVAL, f"--admin-group: there is no group {name} on this host")
        os.chown(path, -1, group)

    async def shut_down(self) -> None:
        """End all requests, send their answers, and close."""
        self.service.close()
        await asyncio.sleep(0)  # One round of the loop, in which ended requests are answered.
        self.close()

    def close(self) -> None:
        """Stop listening, send queued answers, close all connections, remove the socket."""
        for task in (self._keeper, self._accepting, *self._connecting):
            if task is not None:
                task.cancel()
        super().close()
        if self._file_exists():
            self._path.unlink(missing_ok=True)


def _bind(sock: socket.socket, path: Path) -> None:
    if not os.path.isdir("/proc/self/fd"):
        sock.bind(str(path))  # Not Linux: a long path is refused with its length.
        return
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sock.bind(f"/proc/self/fd/{directory}/{path.name}")
    finally:
        os.close(directory)


def refuse_dead_link(directory: Path) -> None:
    """Refuse a directory that cannot be made because of a link, as to an unmounted disk."""
    if link := dead_link(directory):
        if link == directory:  # A target would not help.
            require_safe(directory)
        raise OSError(
            errno.ENOENT,
            f"the link {link} cannot be followed; mount its disk, make its target, or correct the"
            " link or the permissions on its way (namei -l)",
        )


def require_safe(directory: Path) -> None:
    """Refuse a directory in which another user could put a socket in the place of this node's."""
    found = directory.lstat()
    if stat.S_ISLNK(found.st_mode):
        raise OSError(
            errno.EPERM,
            f"its directory {directory} is a symbolic link; give the socket a path in a real one",
        )
    writable = found.st_mode & stat.S_IWOTH and not found.st_mode & stat.S_ISVTX
    if not stat.S_ISDIR(found.st_mode) or not is_owner(found.st_uid) or writable:
        raise OSError(
            errno.EPERM,
            f"other users can change its directory {directory}; choose one inside, which raftd "
            "makes, or one of root or of raftd's own user that not everyone may write to",
        )


def is_stale(path: Path) -> bool:
    """Return whether a socket is left over from a process that died; False: there is none.

    Raises:
        SocketInUse: A process listens there, or it is no socket.
    """
    try:
        found = path.lstat()
    except FileNotFoundError:
        return False
    if not stat.S_ISSOCK(found.st_mode):
        raise SocketInUse(
            f"{path} exists and is not a socket; it is left alone: "
            "remove it, or choose another --admin-socket"
        )
    probe = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    probe.setblocking(False)
    try:
        probe.connect(str(path))
    except ConnectionRefusedError:
        return True
    except FileNotFoundError:
        return False
    except OSError as error:
        raise SocketInUse(f"{path} cannot be checked: {error.strerror}") from None
    finally:
        probe.close()
    raise SocketInUse(
        f"a running process listens on {path} already: "
        "stop it, or give this node its own --admin-socket"
    )
