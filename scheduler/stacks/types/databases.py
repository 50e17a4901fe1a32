"""Managed database instances.

Invariants:
- An instance that has held data is deleted only with consent, also by the rollback of the update that created it.
- An update drops only the databases that have left the template, and only with consent. A rollback drops none.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import quote

from scheduler.answers.databases import DatabaseDetails, LogicalDatabase, NewUser
from scheduler.lifecycle.servers.needs import Need
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.managed_databases.instances import ROOT_BYTES
from scheduler.networks.trial.drafts import Draft, PortDraft
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.requests import database_contents as contents
from scheduler.requests.databases import (
    CreateDatabase,
    DeleteDatabase,
    ListDatabases,
    ListDatastores,
    ResizeDatabase,
    ShowDatabase,
    UpdateDatabase,
)
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.compute.steps import GIB, checked, entries, known, whole_gib
from scheduler.stacks.types.lookups import ANY_ZONE, TASK_WAIT_S, differences, or_none, resolve, shown_name
from scheduler.stacks.types.network.ports import port_draft

_setting = partial(Property, on_change="update")
_NETWORK: Final = {
    "network": Property("string", "Its network.", refers_to="neutron.network"),
    "port": Property("string", "Not supported: an instance makes its own port."),
    "fixed_ip": Property("string", "Its IPv4 address."),
}
_DATABASE: Final = {
    "name": Property("string", "Its name.", required=True),
    "character_set": Property("string", "Its encoding, such as `UTF8`. It can't change."),
    "collate": Property("string", "Its collation, such as `C`. It can't change."),
}
_USER: Final = {
    "name": Property("string", "Its name.", required=True),
    "password": Property("string", "Its password.", required=True, secret=True),
    "host": Property("string", "The instance decides who may connect.", default="%", allowed=("%",)),
    "databases": Property("list", "The databases that it may use.", required=True, items=Property("string")),
}


class Instance(ResourceType):
    """A managed PostgreSQL that the subnets of its network can reach. Its backups outlive it."""

    name = "OS::Trove::Instance"
    outlives_rollback = True
    properties = {
        "name": _setting("string", "Its name."),
        "flavor": _setting("string", "Its flavor. A change restarts it.", required=True, refers_to="nova.flavor"),
        "size": _setting("integer", "Its disk in GiB. It can only grow.", required=True, minimum=1),
        "datastore_type": Property("string", "Its engine.", allowed=("postgresql",)),
        "datastore_version": Property("string", "Its major version. The default is the newest."),
        "networks": Property(
            "list",
            "One network. A restore defaults to that of its backup.",
            default=[],
            items=Property("map", fields=_NETWORK),
        ),
        "databases": _setting(
            "list", "Its databases. Removing one needs consent.", default=[], items=Property("map", fields=_DATABASE)
        ),
        "users": _setting("list", "Its users.", default=[], items=Property("map", fields=_USER)),
        "availability_zone": Property("string", "Its zone.", synonyms=ANY_ZONE),
        "restore_point": Property("string", "The named backup to restore."),
        "replica_of": Property("string", "Not supported: there are no replicas."),
        "replica_count": Property("integer", "Not supported: there are no replicas."),
    }
    attributes: Mapping[str, str] = {
        "hostname": "Its name in the project's DNS, or else its address.",
        "href": "Its URL in Trove's API.",
    }
    changes_attributes = {"name": ("hostname",)}

    def validate(self, properties: Values) -> None:
        """Check that there is one network and no replica, and that the databases and users fit. Raises BadProperty."""
        for name in ("replica_of", "replica_count"):
            if properties[name]:
                raise BadProperty(f"there are no replicas: remove `{name}`", name)
        has_several_networks = len(known(properties["networks"]) or ()) > 1
        has_a_network = properties["networks"] or properties["restore_point"]
        if has_several_networks or not has_a_network:
            raise BadProperty("an instance is on one network: give `networks` one item", "networks")
        for index, each in entries(properties, "networks"):
            if each["port"] or not each["network"]:
                raise BadProperty("an instance makes its own port: give `network`, and no `port`", "networks", index)
        for name in ("databases", "users"):
            names = [each["name"] for _, each in entries(properties, name) if known(each["name"])]
            if len(set(names)) < len(names):
                raise BadProperty(f"two {name} have the same name", name)
        if not properties["restore_point"] and not first_unknown(properties["databases"]):
            declared = _by_name(properties, "databases").keys()
            for index, user in entries(properties, "users"):
                used = {each for each in known(user["databases"]) or () if known(each)}
                if used - declared:
                    raise BadProperty("each database of a user must be in `databases`", "users", index, "databases")

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the key of the subnets on the instance's network."""
        return [("subnet on", each["network"]) for _, each in entries(properties, "networks")]

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement.

        Without one, a changed encoding or collation raises BadProperty.
        """
        if causes := super().replacing(old, new, changed):
            return causes
        before = _by_name(old, "databases")
        for index, each in entries(new, "databases"):
            if not first_unknown(each) and before.get(each["name"], each) != each:
                raise BadProperty("the encoding and collation of a database can't change", "databases", index)
        return causes

    def effect(self, new: Values, changed: Set[str], *, is_replaced: bool) -> str:
        """Return a plan's warning that a new flavor restarts the instance, or an empty string."""
        return "it restarts" if "flavor" in changed and not is_replaced else ""

    def data_dropped(self, old: Values, new: Values, secret: Collection[str]) -> str:
        """Describe the databases that an update would drop. Their names are masked if they come from a secret."""
        names = _dropped(old, new)
        if "databases" in secret:
            names = [MASK for _ in names]
        return " and ".join(f"the database {name}" for name in names)

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Return the quotas and the room that a new instance takes.

        Raises BadProperty for a missing image or a smaller disk.
        """
        given = {name: known(each) for name, each in properties.items()}
        size_bytes = (given["size"] or 0) * GIB
        if old is not None:
            details = await _details(old)
            if details and (refusal := _refusal_to_shrink(details.record, old.properties, given)):
                raise BadProperty(refusal, "size")
            return Demand()
        stores = await preview.ask(ListDatastores())
        store = next((each for each in stores if given["datastore_version"] in (None, each.version)), None)
        if not stores:
            raise BadProperty("there is no database image; an administrator adds one with `ringstead database image`")
        if store is None:
            versions = ", ".join(each.version for each in stores)
            raise BadProperty(f"this version has no image; use one of {versions}", "datastore_version")
        need = Need(
            await resolve(preview, "nova.flavor", given["flavor"]),
            store.image_id,
            given["availability_zone"] or "",
            (BlockDevice(size_bytes=size_bytes or GIB),),
            disk_bytes=ROOT_BYTES,
        )
        counts = dict.fromkeys(("databases", "ports", "security_groups"), 1)
        needs = await checked(preview, need) if need.flavor else ()
        return Demand(counts, needs)

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the port of a new instance for a plan."""
        if old is not None:  # another network replaces it
            return ()
        drafts = [
            await port_draft(preview, preview.key, each["network"], [{"ip_address": each["fixed_ip"]}])
            for _, each in entries(properties, "networks")
        ]
        return drafts or [PortDraft(preview.key, is_certain=False)]

    async def data_at_risk(self, resource: Resource) -> str:
        """Describe the instance if it may hold data. Else return an empty string."""
        details = await _details(resource)
        if details is None or not details.record.may_have_data or details.record.state is DatabaseState.DELETING:
            return ""
        return f"database instance {shown_name(details.record)}"

    async def create(self, step: Step) -> Outcome:
        """Create or restore the instance, and wait until it runs with its databases and users."""
        given = step.properties
        nic: Values = next(iter(given["networks"]), {})
        request = CreateDatabase(
            given["name"] or step.default_name,
            step.project,
            flavor=await resolve(step, "nova.flavor", given["flavor"]),
            size_bytes=given["size"] * GIB,
            network=await resolve(step, "neutron.network", nic.get("network")),
            address=nic.get("fixed_ip") or "",
            engine=given["datastore_type"] or "",
            version=given["datastore_version"] or "",
            zone=given["availability_zone"] or "",
            databases=() if given["restore_point"] else tuple(map(_database, given["databases"])),
            users=() if given["restore_point"] else tuple(map(_user, given["users"])),
            backup=given["restore_point"] or "",
            any_name=True,
            id=step.id,
        )
        await step.ask(request)
        details = await _idle_instance(step)
        if details.record.fault:  # it has data, but does not run or lacks its users
            raise ResourceFailed(details.record.fault)
        if given["restore_point"]:
            await _change_contents(step, given)
        return _outcome(step, details)

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Apply the changes to databases, users, name, flavor and size, and wait until they have ended."""
        given = step.properties
        record = (await _idle_instance(step)).record
        if not step.is_rollback and (refusal := _refusal_to_shrink(record, old, given)):
            raise ResourceFailed(refusal)
        if changed & {"databases", "users"}:
            await _change_contents(step, old)
        name = given["name"] or step.default_name
        if "name" in changed and shown_name(record) != name:
            await step.ask(UpdateDatabase(step.id, step.project, name, any_name=True))
        if changed & {"flavor", "size"}:
            await _resize(step)
        return _outcome(step, await _idle_instance(step))

    async def delete(self, step: Step) -> None:
        """Delete the instance, and wait until it is gone."""

        async def is_gone() -> bool | None:
            """Return True once the instance is gone, else None."""
            details = await _details(step)
            return True if details is None else None

        if not await is_gone():
            await or_none(step.ask(DeleteDatabase(step.id, step.project)))
            await step.until(is_gone)

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the instance, and report its failure, or a differing name, flavor or size. None if it is gone."""
        details = await _details(resource)
        if details is None or details.record.state is DatabaseState.DELETING:
            return None
        record = details.record
        wanted = resource.properties
        actual = {
            "name": shown_name(record),
            "flavor": details.flavor_id if wanted.get("flavor") == details.flavor_id else record.flavor,
            "size": whole_gib(record.size_bytes),
        }
        found = differences({**wanted, "name": wanted.get("name") or None}, actual)
        fault = record.fault if record.state is DatabaseState.ERROR else ""
        return replace(_outcome(resource, details), differences=found, fault=fault)


def _by_name(properties: Values, name: str) -> dict[str, Values]:
    """Return the known items of the property `databases` or `users`, by their names."""
    return {each["name"]: each for _, each in entries(properties, name)}


def _dropped(old: Values, new: Values) -> list[str]:
    """Return the names of the databases that are in the old properties, but not in the new ones."""
    return sorted(_by_name(old, "databases").keys() - _by_name(new, "databases").keys())


def _database(given: Values) -> LogicalDatabase:
    """Turn an item of the property `databases` into its form in requests."""
    return LogicalDatabase(given["name"], given["character_set"] or "", given["collate"] or "")


def _user(given: Values) -> NewUser:
    """Turn an item of the property `users` into its form in requests."""
    return NewUser(given["name"], given["password"], tuple(given["databases"]))


async def _details(resource: Resource) -> DatabaseDetails | None:
    """Return the details of a resource's instance, or None if it is gone."""
    return next(iter(await resource.ask(ListDatabases(resource.project, resource.id))), None)


async def _idle_instance(step: Step) -> DatabaseDetails:
    """Wait until the instance's last change has ended, and return it. Raises ResourceFailed if its creation has failed."""

    async def poll() -> DatabaseDetails | None:
        details = await step.ask(ShowDatabase(step.id, step.project, TASK_WAIT_S))
        return details if details.is_settled else None

    details = await step.until(poll)
    if details.record.state is DatabaseState.ERROR:
        raise ResourceFailed(details.record.fault)
    return details


def _refusal_to_shrink(record: DatabaseRecord, old: Values, new: Values) -> str:
    """Return a refusal if the template lowers the size below the disk's, else an empty string.

    A disk that has grown outside the stack just stays larger.
    """
    if new["size"] and new["size"] != old["size"] and new["size"] * GIB < record.size_bytes:
        return f"its disk of {whole_gib(record.size_bytes)} GiB can't shrink: keep its size"
    return ""


async def _resize(step: Step) -> None:
    """Give the instance its wanted flavor and disk size, and wait for that. Raises ResourceFailed if it lacks them then."""
    flavor_id = await resolve(step, "nova.flavor", step.properties["flavor"])
    size_bytes = step.properties["size"] * GIB

    def lacking(details: DatabaseDetails) -> tuple[str, int]:
        """Return the flavor and the size to ask for. Each is empty or 0 if the instance has it."""
        new_flavor_id = flavor_id if details.flavor_id != flavor_id else ""
        new_size_bytes = size_bytes if details.record.size_bytes < size_bytes else 0
        return new_flavor_id, new_size_bytes

    change = lacking(await _idle_instance(step))
    if not any(change):
        return
    await step.ask(ResizeDatabase(step.id, step.project, *change))
    details = await _idle_instance(step)
    if any(lacking(details)):
        raise ResourceFailed(details.record.fault or "it was resized outside the stack meanwhile")


async def _change_contents(step: Step, old: Values) -> None:
    """Add the missing databases, update the users, and drop the databases that have left the template.

    A rollback drops none. Users, databases and rights that no template has named stay as they are.
    """
    target = (step.id, step.project)
    wanted = _by_name(step.properties, "databases")
    present = {each.name for each in await step.ask(contents.ListLogicalDatabases(*target))}
    added = tuple(_database(each) for name, each in wanted.items() if name not in present)
    if added:
        await step.ask(contents.AddLogicalDatabases(*target, added))
    await _change_users(step, old)
    if not step.is_rollback:
        for name in _dropped(old, step.properties):
            await or_none(step.ask(contents.DeleteLogicalDatabase(*target, name)))


async def _change_users(step: Step, old: Values) -> None:
    """Add, update and delete database users, so that they have the passwords and rights of the template.

    The rights that it may give are saved first, so that a rollback takes them back.
    """
    target = (step.id, step.project)
    wanted = _by_name(step.properties, "users")
    ours: dict[str, list[str]] = dict(step.data.get("rights", {}))
    for each in (*old["users"], *wanted.values()):
        ours[each["name"]] = sorted({*ours.get(each["name"], ()), *each["databases"]})
    await step.save(rights=ours)
    present = {each.name: set(each.databases) for each in await step.ask(contents.ListDatabaseUsers(*target))}
    for user in map(_user, wanted.values()):
        has = present.get(user.name)
        if has is None:
            await step.ask(contents.AddDatabaseUsers(*target, (user,)))
            continue
        granted = set(user.databases) - has
        revoked = (has & set(ours[user.name])) - set(user.databases)
        rights = tuple(sorted(granted)), tuple(sorted(revoked))
        await step.ask(contents.UpdateDatabaseUser(*target, user.name, user.password, "", *rights))
    unwanted = (present.keys() & ours.keys()) - wanted.keys()
    for name in sorted(unwanted):
        await step.ask(contents.DeleteDatabaseUser(*target, name))
    await step.save(rights={})


def _outcome(resource: Resource, details: DatabaseDetails) -> Outcome:
    """Return an instance's attributes: its host name, and its URL in Trove's API."""
    path = f"/database/v1.0/{quote(resource.project, '')}/instances/{details.record.id}"
    return Outcome({"hostname": details.host_name or details.address, "href": resource.service_url + path})


TYPES: Final = (Instance(),)
