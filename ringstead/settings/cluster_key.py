"""The cluster key: the one secret that makes a node part of a cluster.

It is a file of hexadecimal digits, so that it can be copied to another machine by hand, and only its owner may read it:
a key file that others can read is refused, since whoever has the key can read and write every device. From the first
rotation on it is JSON with all generations (key_generations.py), so that one rename changes them.

What is sealed at rest is sealed with this key. What devices and their clients prove to each other is derived from it where
the folder is a copy of another one (`cluster.copy` lies beside the key), so that a copy and its original never let each
other in.
"""

from __future__ import annotations

import hmac
import json
import os
import secrets
from pathlib import Path
from typing import Final

from ringstead.errors import ConfigError
from ringstead.settings.followed_file import FollowedFile
from ringstead.settings.key_generations import KEY_BYTES, Generations
from ringstead_common.cluster_keys import ClusterKeys
from ringstead_common.text import plain_utf8

KEY_BYTES_MAX: Final = 1024
FILE_BYTES_MAX: Final = 64 * 1024**2


def make_cluster_key(path: Path) -> None:
    """Write a new random key, durably and for the owner only."""
    write_private(path, secrets.token_hex(KEY_BYTES) + "\n")


def copy_file(key_file: Path) -> Path:
    """The file beside a cluster key that makes a copy of a cluster one of its own."""
    return key_file.with_name("cluster.copy")


def is_copy(key_file: Path) -> bool:
    """Whether the cluster with this key file is a copy of another one."""
    return copy_file(key_file).exists()


def load_wire_key(path: Path) -> bytes:
    """Return what the services of a cluster prove to each other. Raises ConfigError.

    Among nodes that is the first key, also after a rotation: there it only tells clusters apart, and certificates admit.
    """
    generations = load_key_generations(path)
    is_node = path.with_name("tls").exists()
    key = generations.first.key if is_node else generations.present.key
    try:
        identifier = copy_file(path).read_bytes().strip()
    except FileNotFoundError:
        return key
    except OSError as error:
        raise ConfigError(f"{copy_file(path)}: {error.strerror}") from error
    return hmac.digest(key, b"ringstead copy\x00" + identifier, "sha256")


def cluster_keys(path: Path) -> ClusterKeys:
    """Return the keys in this file. They follow it through rotations. Raises ConfigError."""
    return FollowedFile(path, lambda: load_key_generations(path).key_set())


def load_cluster_key(path: Path) -> bytes:
    """Return the present key. Raises ConfigError. Code that seals or signs needs `cluster_keys` instead."""
    return load_key_generations(path).present.key


def load_key_generations(path: Path) -> Generations:
    """Return all keys in the file. Raises ConfigError when it is missing, no key file, or readable by others."""
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            content = file.read(min(status.st_size or KEY_BYTES_MAX, FILE_BYTES_MAX) + 1)
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}; it must hold the cluster's key") from error
    if status.st_mode & 0o077:
        raise ConfigError(
            f"{path}: others may read it (mode {status.st_mode & 0o777:o}); chmod 600 it, or better, make a new key"
        )
    try:
        return parse_key_file(content)
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from error


def parse_key_file(content: bytes) -> Generations:
    """Return the keys in a key file's content. Raises ValueError."""
    content = plain_utf8(content).strip()
    if content.startswith(b"{"):
        try:
            return Generations.of(json.loads(content))
        except (ValueError, RecursionError) as error:
            raise ValueError(f"its keys can't be read: {error}; copy the file from another node") from error
    try:
        key = bytes.fromhex(content[: KEY_BYTES_MAX + 1].decode("ascii"))
    except ValueError as error:
        raise ValueError("a cluster key is written in hexadecimal digits") from error
    if not KEY_BYTES <= len(key) <= KEY_BYTES_MAX:
        raise ValueError(f"the key has {len(key)} bytes; at least {KEY_BYTES} are needed")
    return Generations.of_key(key)


def key_file_text(generations: Generations) -> str:
    """The reverse of `parse_key_file`."""
    if not generations.is_rotated:
        return generations.first.key.hex() + "\n"
    return json.dumps(generations.as_plain(), indent=1) + "\n"


def write_private(path: Path, text: str) -> None:
    """Write a file that only its owner may read: whole, durable, or not at all."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        os.fchmod(descriptor, 0o600)
        with open(descriptor, "wb", closefd=False) as file:  # a bare write may be short, as on a full disk
            file.write(text.encode())
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    os.replace(temporary, path)
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
