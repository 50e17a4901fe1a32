"""Answers about a rotation of the cluster key."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class SecretKind(StrEnum):
    """The kinds of secrets in the controller's database that outlast a rotation."""

    POOL_PASSWORD = "pool password"
    BMC_PASSWORD = "BMC password"
    BALANCER_KEY = "balancer key"
    DATABASE_CA = "database CA"
    STACK_SECRET = "stack secret"
    ALARM_WEBHOOK = "alarm webhook"
    SIGNAL_URL = "signal URL"


@dataclass(frozen=True, slots=True)
class EarlierSecret:
    """A secret from before the present key.

    project   empty for a pool's or a BMC's password
    name      that of its pool, host, machine, certificate, database or alarm; `STACK/RESOURCE` in a stack
    """

    kind: SecretKind
    project: str
    name: str


@dataclass(frozen=True, slots=True)
class ExpiredSignalUrls:
    """What an expiry has done.

    renewed       the resources that have a new URL
    alarm_count   how many alarms have got one
    busy          the resources whose old URL still works, because their stack is being changed
    """

    renewed: tuple[EarlierSecret, ...] = ()
    alarm_count: int = 0
    busy: tuple[EarlierSecret, ...] = ()


@dataclass(frozen=True, slots=True)
class DatabaseAwaitingKeys:
    """A database whose guest has earlier keys. Waiting helps only if that `is_answering`."""

    project: str
    name: str
    reason: str
    is_answering: bool = True
