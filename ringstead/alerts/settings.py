"""Where a cluster's alerts go, and how soon.

These targets have their own record and their own sealing key. The code for buckets' events reads neither, so no project
can list or use them.

Invariant: release 0.4 fails on a field that it does not know. So those of `LATER_FIELDS` are stored only where they are set,
and are set only after `ringstead upgrade finish`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import urlsplit

from proxy.reports.senders import Endpoint
from proxy.store.encryption.sealing import Sealer
from ringstead.alerts.formats import FORMATS, HEARTBEAT, JSON, Format
from ringstead_common.cluster_keys import ClusterKeys

ROUND_S_MAX: Final = 30.0
LATER_FIELDS: Final = ("format", "proxy", "sealed_proxy")
_PURPOSE: Final = b"ringstead alert targets"


@dataclass(frozen=True)
class AlertTarget:
    """A mail server, a webhook, or the URL of a heartbeat."""

    name: str
    shown: str
    """Scheme, host and port. The rest of a URL may be secret."""
    sealed: str
    recipients: tuple[str, ...] = ()
    """Empty for a webhook."""
    from_address: str = ""
    tls: bool = True
    """False: mail is sent without STARTTLS."""
    format: str = JSON
    """A key of `FORMATS`."""
    proxy: str = ""
    """Scheme, host and port of a webhook's HTTP proxy."""
    sealed_proxy: str = ""

    @classmethod
    def seal(cls, name: str, endpoint: Endpoint, cluster_key: bytes | ClusterKeys) -> AlertTarget:
        """A target whose URL and secret are encrypted."""
        url = urlsplit(endpoint.url)
        sealed = Sealer(cluster_key, _PURPOSE).seal(json.dumps(endpoint).encode(), name.encode())
        return cls(name, f"{url.scheme}://{url.netloc.rpartition('@')[2]}", sealed.hex())

    def endpoint(self, cluster_key: bytes | ClusterKeys) -> Endpoint:
        """How to reach it. Raises SecretUnreadable."""
        return self._open(self.sealed, cluster_key)

    def behind(self, proxy: Endpoint, cluster_key: bytes | ClusterKeys) -> AlertTarget:
        """Return the target with an HTTP proxy, whose login is encrypted too."""
        sealed = self.seal(self.name, proxy, cluster_key)
        return replace(self, proxy=sealed.shown, sealed_proxy=sealed.sealed)

    def proxy_endpoint(self, cluster_key: bytes | ClusterKeys) -> Endpoint | None:
        """Return how to reach its proxy, if it has one. Raises SecretUnreadable."""
        return self._open(self.sealed_proxy, cluster_key) if self.sealed_proxy else None

    def _open(self, sealed: str, cluster_key: bytes | ClusterKeys) -> Endpoint:
        return Endpoint(*json.loads(Sealer(cluster_key, _PURPOSE).open(bytes.fromhex(sealed), self.name.encode())))

    @property
    def form(self) -> Format:
        return FORMATS[self.format]

    @property
    def is_heartbeat(self) -> bool:
        """Whether it is called while the cluster is alive, and gets no alerts."""
        return self.format == HEARTBEAT

    @property
    def destinations(self) -> list[Destination]:
        """Each recipient gets a mail of their own, so that one refused address neither delays nor floods the others."""
        return [Destination(self, recipient) for recipient in self.recipients or ("",)]


@dataclass(frozen=True)
class Destination:
    """A webhook, or one recipient at a mail server."""

    target: AlertTarget
    recipient: str

    @property
    def name(self) -> str:
        """What the ledger and `ringstead status` call it."""
        return f"{self.target.name} ({self.recipient})" if self.recipient else self.target.name


@dataclass(frozen=True)
class AlertSettings:
    """The settings of alerts, the same on every node."""

    targets: Mapping[str, AlertTarget] = field(default_factory=dict)
    cluster_name: str = ""
    """Begins every message."""
    delay_s: float = 120.0
    """How long an ordinary condition must last, and how long it must be gone."""
    muted_until_s: float = 0.0

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> AlertSettings:
        targets = {
            name: replace(AlertTarget(**one), recipients=tuple(one["recipients"]))
            for name, one in plain["targets"].items()
        }
        return replace(cls(**plain), targets=targets)

    @property
    def destinations(self) -> dict[str, Destination]:
        """The destinations that get alerts, by name."""
        targets = [target for target in self.targets.values() if not target.is_heartbeat]
        return {one.name: one for target in targets for one in target.destinations}

    @property
    def heartbeats(self) -> dict[str, Destination]:
        """The destinations of the heartbeat, by name."""
        return {name: Destination(target, "") for name, target in self.targets.items() if target.is_heartbeat}

    @property
    def round_s(self) -> float:
        """How often each node reads the ledger, and the sender renews its claim."""
        return min(ROUND_S_MAX, self.delay_s / 4)
