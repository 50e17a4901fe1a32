"""Master keys: what opens the keyring of encrypted objects. They are never stored on the devices.

The first is derived from the cluster key, so that encryption needs no setup. Later ones are lines of hexadecimal digits in
a file that only its owner may read, oldest first. The file is read whenever the keyring has changed, so a rotation needs no
restart.

Invariant: no command removes a key from the file.
"""

from __future__ import annotations

import fcntl
import hmac
import os
import re
import secrets
from datetime import date
from typing import Final

from proxy.store.encryption.keyring import master_id
from proxy.store.model import KeysUnavailable
from ringstead.settings.cluster_key import load_cluster_key, write_private
from ringstead.settings.config import DaemonsConfig, ProxyConfig
from ringstead_common.text import plain_utf8

FILE_BYTES_MAX: Final = 1024**2
_KEY: Final = re.compile(r"[0-9A-Fa-f]{64}")


class MasterKeyFile:
    """The master keys of this machine. Raises ConfigError if there is no cluster key."""

    def __init__(self, config: ProxyConfig | DaemonsConfig) -> None:
        self.path = config.master_key_file or config.cluster_key_file.with_name("master.keys")
        self._required = config.master_key_file is not None
        self._cluster_key_file = config.cluster_key_file
        self._first = hmac.digest(load_cluster_key(config.cluster_key_file), b"ringstead first master key", "sha256")

    def load(self) -> list[bytes]:
        """All of them, oldest first. Raises KeysUnavailable."""
        keys = self._parse(self._read())
        if self._required and not keys:  # a volume that is not mounted must not make the cluster key the master key
            raise KeysUnavailable(f"{self.path} holds no master key; copy it here, or run `ringstead key master add`")
        return [self._first, *keys]

    def add(self, today: date) -> str:
        """Add a random key, durably; -> its id. Raises KeysUnavailable, OSError."""
        key = secrets.token_bytes(32)
        path = self.path.resolve()
        folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(folder, fcntl.LOCK_EX)
            text = self._read()
            self._parse(text)
            write_private(path, f"{text.rstrip()}\n{key.hex()}  # {master_id(key)}, added {today}\n".lstrip())
            if os.geteuid() == 0:  # under sudo the services must still be able to read it
                owner = self._cluster_key_file.stat()
                os.chown(path, owner.st_uid, owner.st_gid)
        finally:
            os.close(folder)
        return master_id(key)

    def _read(self) -> str:
        """Return the file's text; empty if it is missing. Raises KeysUnavailable, also if others may read it."""
        try:
            with self.path.open("rb") as file:
                mode = os.fstat(file.fileno()).st_mode
                content = file.read(FILE_BYTES_MAX + 1)
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise KeysUnavailable(f"{self.path}: {error.strerror}") from error
        if mode & 0o077:
            raise KeysUnavailable(f"{self.path}: others may read it (mode {mode & 0o777:o}); chmod 600 it")
        if len(content) > FILE_BYTES_MAX:
            raise KeysUnavailable(f"{self.path}: a master key file has at most {FILE_BYTES_MAX} bytes")
        return plain_utf8(content).decode("utf-8", "replace")

    def _parse(self, text: str) -> list[bytes]:
        """Return the keys in the file's text, one for each line that is no comment. Raises KeysUnavailable."""
        keys = []
        for number, line in enumerate(text.splitlines(), 1):
            digits = line.partition("#")[0].strip()
            if _KEY.fullmatch(digits):
                keys.append(bytes.fromhex(digits))
            elif digits:
                raise KeysUnavailable(f"{self.path}, line {number}: a master key is 64 hexadecimal digits")
        return keys
