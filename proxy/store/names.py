"""Names and keys of accounts, containers and objects, and which names are reserved.

Accounts, containers and objects are placed by their keys, raw bytes with a slash before each part: no account's and no
container's name holds a slash, so a key comes apart into what it was made of. Containers whose names begin with NUL are
internal: no listing or total shows them, and no client can name them.
"""

from __future__ import annotations

from typing import NamedTuple

from storage_node.wire.operations import Space

CONTAINER, ACCOUNT = int(Space.CONTAINER), int(Space.ACCOUNT)
"""The spaces of catalogs, as the wire takes them: plain numbers."""
RESERVED_ACCOUNT = ".ringstead"
"""Where the store and the services keep their own records. Accounts of users begin with AUTH_, so no user can make it."""
SERVICE_PREFIX = "SERVICE_"
"""The prefix of a project's second account, where services keep data in its name."""


def accounts_of(project: str) -> tuple[str, str]:
    """A project's own account and its service account."""
    return f"AUTH_{project}", SERVICE_PREFIX + project


def project_of(account: str) -> str:
    """The reverse of `accounts_of`. Any other account stands for itself."""
    return account.removeprefix(SERVICE_PREFIX if account.startswith(SERVICE_PREFIX) else "AUTH_")


def account_key(account: str) -> bytes:
    """The key that places an account."""
    return b"/" + account.encode()


def container_key(account: str, container: bytes) -> bytes:
    """The key that places a container."""
    return b"/" + account.encode() + b"/" + container


def split_object_key(key: bytes) -> tuple[str, bytes, bytes]:
    """The account, container and name of an object's key."""
    _, account, container, name = key.split(b"/", 3)
    return account.decode(), container, name


def internal(container: bytes) -> bool:
    """Whether the name is one of ours, that no client may use."""
    return container[:1] == b"\x00"


class ObjectName(NamedTuple):
    """An object's full name."""

    account: str
    container: bytes
    name: bytes

    @property
    def key(self) -> bytes:
        """The key that places the object."""
        return b"/".join((b"", self.account.encode(), self.container, self.name))
