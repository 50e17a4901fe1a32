"""Stores what drivers learn about their pools' hosts, and passes it between controllers.

A controller that reaches a pool writes what it has learned. One that does not reach it takes what the others wrote: they
may have followed a renewal or a new master that it missed.

Invariant: nothing is stored that was learned under another URL or verification than the pool's record has now.
"""

from __future__ import annotations

import json
from dataclasses import asdict
from functools import partial

from sqlalchemy import Connection

from scheduler.drivers.access import KnownHost, KnownHosts, access_verbs
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.secrets import PoolSecrets, login_stamp
from scheduler.records.types import PoolRecord
from scheduler.sql.database import Database


def load(connection: Connection, secrets: PoolSecrets, pool_id: str) -> KnownHosts:
    """What is stored for a pool; nothing where it cannot be read, since the pool can tell it again."""
    text = secrets.open_hosts(connection, pool_id)
    if not text:
        return KnownHosts()
    stored = json.loads(text)
    hosts = tuple(KnownHost(host["uuid"], host["address"], host["fingerprint"]) for host in stored["hosts"])
    return KnownHosts(stored["pool"], hosts, tuple(stored["retired"]))


def save(connection: Connection, secrets: PoolSecrets, pool_id: str, known: KnownHosts) -> None:
    """Replace what is stored for a pool."""
    secrets.seal_hosts(connection, pool_id, json.dumps(asdict(known)))


async def share(database: Database, secrets: PoolSecrets, link: PoolLink) -> None:
    """Store what a pool's driver has learned since the last time, or give it what another controller has stored."""
    access = access_verbs(link.hypervisor)
    if access is None:
        return
    known, stamp = access.known, link.login_stamp
    if known != link.known:
        await database.transact(partial(_save_if_current, secrets, link.record.id, stamp, known))
    elif link.problem:
        known = await database.transact(lambda connection: load(connection, secrets, link.record.id))
        if known.pool and known != link.known:
            access.remember(known)
        else:
            return
    link.known = known


def _save_if_current(
    secrets: PoolSecrets, pool_id: str, stamp: bytes, known: KnownHosts, connection: Connection
) -> None:
    exists = store.find(connection, PoolRecord, pool_id, lock=True) is not None
    if exists and login_stamp(connection, pool_id) == stamp:
        save(connection, secrets, pool_id, known)
