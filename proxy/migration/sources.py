"""Where a bucket's old objects are, and how that is stored.

Problem: a source makes every proxy connect to an address with keys of another server. No tenant may choose the address,
and a stolen disk must not give away the keys.

Idea: the whole record is encrypted (AES-GCM) under a key derived from the cluster key, and bound to its container. Only an
operator can make one, and a copy is useless in another container.
"""

from __future__ import annotations

import base64
import json
from dataclasses import asdict, dataclass, field
from typing import Final
from urllib.parse import quote, urlsplit

from proxy.s3.signature.signer import Signer
from proxy.store.encryption.sealing import NONCE_BYTES as NONCE_BYTES
from proxy.store.encryption.sealing import Sealer, SecretUnreadable
from proxy.store.model import SourceUnavailable
from proxy.store.names import container_key
from ringstead_common.cluster_keys import ClusterKeys

_PURPOSE: Final = b"ringstead source 1"
CA_BYTES_MAX: Final = 8192
"""The record is read with the container's other settings, every few seconds."""


@dataclass(frozen=True, slots=True)
class SourceBucket:
    """A bucket on another S3 server: the source of a migration, or the target of replication."""

    url: str
    bucket: str
    access_key: str
    secret_key: str = field(repr=False)
    session_token: str = field(default="", repr=False)
    region: str = "us-east-1"
    host_style: bool = False
    """The bucket's name goes into the host name, not the path."""
    ca: str = ""
    """Certificates (PEM) to verify the server with, instead of the system's."""
    keep_locks: bool = True
    keep_encryption: bool = True
    """Whether copies get the locks, and the kind of encryption, that objects have there."""

    @property
    def host(self) -> str:
        """The value of the Host header."""
        server = urlsplit(self.url).netloc
        return f"{self.bucket}.{server}" if self.host_style and self.bucket else server

    @property
    def root(self) -> str:
        """The path of the bucket's URL."""
        path = urlsplit(self.url).path
        return path if self.host_style else f"{path}/{quote(self.bucket)}"

    def signer(self) -> Signer:
        """Return the signer of requests to this bucket."""
        return Signer(self.host, self.region, self.access_key, self.secret_key, self.session_token)


def seal(source: SourceBucket, cluster_key: bytes | ClusterKeys, account: str, container: bytes, nonce: bytes) -> str:
    """The record as a container's metadata holds it. `nonce` is NONCE_BYTES random bytes."""
    sealer = Sealer(cluster_key, _PURPOSE, lambda _: nonce)
    sealed = sealer.seal(json.dumps(asdict(source)).encode(), container_key(account, container))
    return base64.b64encode(sealed).decode()


def unseal(text: str, cluster_key: bytes | ClusterKeys, account: str, container: bytes) -> SourceBucket:
    """The reverse of `seal`. Raises SourceUnavailable."""
    try:
        data = base64.b64decode(text)
        clear = Sealer(cluster_key, _PURPOSE).open(data, container_key(account, container))
    except (SecretUnreadable, ValueError) as error:
        raise SourceUnavailable("the keys of the old server cannot be decrypted; run the import again") from error
    return SourceBucket(**json.loads(clear))


def key_name(key_id: str) -> str:
    """What a KMS key of the old server must be called here: the end of MinIO's `arn:aws:kms:NAME` or AWS's `…:key/ID`."""
    return key_id.rpartition(":")[2].rpartition("/")[2]
