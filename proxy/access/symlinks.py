"""Reading through symbolic links: whoever reads must be allowed to read every object on the way.

Problem: anybody who may write into one container can make a link to any name in any account. If the right to read the link
were enough, a link would open the whole cluster.

Idea: as in Swift, each step is authorized like a request of its own, for the caller who reads and before the object is
looked up. Who made the link does not matter. Both dialects follow links here, and pass in how they look an object up.

Rejected: checking the target when the link is made (rights change, and a dynamic link's target need not exist yet).

Invariant: through a link a caller learns nothing of an object that a GET of that object would not tell, not even that it
exists.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TypeVar

from proxy.access.authorization import Action, Who, authorize
from proxy.store.model import DEGRADED, DeleteMarker, NoSuchAccount, NoSuchContainer, NoSuchObject, ObjectInfo
from proxy.store.names import ObjectName
from proxy.store.reads.dynamic_large import DLO
from proxy.store.reads.object_reads import OpenObject
from proxy.store.reads.symlinks import Chain, symlink_of
from proxy.store.store import ObjectStore

Found = TypeVar("Found", ObjectInfo, OpenObject)


async def follow_link(
    store: ObjectStore,
    who: Who,
    link: ObjectInfo,
    look_up: Callable[[ObjectName], Awaitable[Found]],
    chain: Chain | None = None,
) -> tuple[ObjectName, Found]:
    """The object that a link leads to, as `look_up` gives it. The rights to a large object's segments are not checked.

    `chain` tells afterwards how far it went. Raises Refused, BrokenLink, NameInvalid, NoSuchObject, Unavailable.
    """
    chain = chain or Chain()
    step = symlink_of(link.metadata)
    assert step is not None
    degraded = link.consistency.degraded
    while step is not None:
        name = chain.follow(step)
        found = await read_target(store, who, name, look_up)
        info = found if isinstance(found, ObjectInfo) else found.info
        step = symlink_of(info.metadata)
        degraded |= info.consistency.degraded
    if degraded:  # a link on the way may lead elsewhere by now
        if isinstance(found, ObjectInfo):
            found = replace(found, consistency=DEGRADED)
        else:
            found.info = replace(info, consistency=DEGRADED)
    if DLO in info.metadata and chain.last is not None and chain.last.etag:
        info = await store.head_object(*name, raw_manifest=True)
    chain.check_end(info)
    return name, found


async def read_target(
    store: ObjectStore, who: Who, name: ObjectName, look_up: Callable[[ObjectName], Awaitable[Found]]
) -> Found:
    """One step. Raises Refused, Unavailable, and NoSuchObject also for a missing account or container."""
    parameters = {key: value for key, value in who.facts.parameters.items() if key != "versionId"}  # the link's version
    try:
        await authorize(store, who._replace(facts=who.facts._replace(parameters=parameters)), Action.GET_OBJECT, *name)
        return await look_up(name)
    except (NoSuchAccount, NoSuchContainer, DeleteMarker) as error:
        raise NoSuchObject("the link's target does not exist") from error
