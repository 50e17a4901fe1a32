"""Signs lease datagrams with the node's own key, and checks the others' by the list of nodes.

Problem: a node that was shut out still has the key of the datagrams' HMAC. It could take routers and the cluster's address.

Idea: a node signs as soon as it has a list, and demands signatures only once its list is closed. By then every member signs,
so no lease moves. A signature is the first bytes of the public key's hash, and then ECDSA with P-256 and SHA-256.

The network agent runs this as root, on files that the node's user can replace. So it follows no link, reads only regular
files of a limited size, and quotes nothing of them.

Invariant: a list that is there but has never been read admits nobody. One that becomes unreadable later stays in force.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ringstead.errors import ConfigError
from ringstead.settings.followed_file import FollowedFile
from ringstead.settings.node_list import parse_node_list
from ringstead.settings.wire_tls import TlsFiles

FILE_BYTES_MAX: Final = 4 << 20
"""A node takes 1 KB of the list."""
_ID_BYTES: Final = 8
_ALGORITHM: Final = ec.ECDSA(hashes.SHA256())


@dataclass(frozen=True)
class _OwnKey:
    id: bytes
    key: ec.EllipticCurvePrivateKey


@dataclass(frozen=True)
class _Listed:
    is_closed: bool
    keys: Mapping[bytes, ec.EllipticCurvePublicKey]
    """By their ids."""


class NodeSigner:
    """The `Signer` of the node whose cluster key is in `key_file`. It never reads that file, and raises nothing."""

    def __init__(self, key_file: Path) -> None:
        self.problem = ""
        self._files = TlsFiles(key_file.parent / "cluster.key")  # only its folder matters, and `/` has no name
        self._followed_list: FollowedFile[_Listed] | None = None
        self._followed_key: FollowedFile[_OwnKey] | None = None
        self._listed: _Listed | None = None
        self._own: _OwnKey | None = None
        self.refresh()

    def refresh(self) -> None:
        """Take in the files as they are now."""
        files = self._files
        self.problem = ""
        try:
            if self._followed_list is None:
                if not os.path.lexists(files.node_list):
                    return
                self._listed = _Listed(is_closed=True, keys={})
                self._followed_list = FollowedFile(files.node_list, partial(_load_list, files.node_list))
            self._listed = self._followed_list()
            if self._followed_key is None:
                self._followed_key = FollowedFile(files.identity, partial(_load_key, files.identity))
            self._own = self._followed_key()
        except ConfigError as error:
            self.problem = str(error)

    def sign(self, data: bytes) -> bytes:
        """Return the node's signature; empty if it has no list."""
        if self._own is None:
            return b""
        return self._own.id + self._own.key.sign(data, _ALGORITHM)

    def admits(self, data: bytes, signature: bytes) -> bool:
        """Tell whether a datagram counts. With a closed list, a listed node must have signed it."""
        if self._listed is None or not self._listed.is_closed:
            return True
        key = self._listed.keys.get(signature[:_ID_BYTES])
        if key is None:
            return False
        try:
            key.verify(signature[_ID_BYTES:], data, _ALGORITHM)
        except InvalidSignature:
            return False
        return True


def _load_list(path: Path) -> _Listed:
    """Return the listed keys. Raises ConfigError."""
    try:
        nodes = parse_node_list(_read(path))
    except ValueError as error:
        raise ConfigError(f"{path} can't be read; copy it from another node") from error
    keys = {}
    for certificate in nodes.certificates.values():
        with suppress(ValueError, UnsupportedAlgorithm, x509.InvalidVersion):  # one bad entry must not stop the others
            key = x509.load_pem_x509_certificate(certificate.encode()).public_key()
            if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1):
                keys[_id_of(key)] = key
    return _Listed(nodes.is_closed, keys)


def _load_key(path: Path) -> _OwnKey:
    """Return the private key in an identity file. Raises ConfigError."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        key = serialization.load_pem_private_key(_read(path), None, unsafe_skip_rsa_key_validation=True)
        if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, ec.SECP256R1):
            return _OwnKey(_id_of(key.public_key()), key)
    raise ConfigError(f"{path} has no P-256 key")


def _id_of(key: ec.EllipticCurvePublicKey) -> bytes:
    point = key.public_bytes(serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint)
    return hashlib.sha256(point).digest()[:_ID_BYTES]


def _read(path: Path) -> bytes:
    """Return the content of a small regular file that is no link. Raises ConfigError."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_BYTES_MAX:
                raise ConfigError(f"{path} is no regular file, or too large")
            return os.read(descriptor, status.st_size)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from error
