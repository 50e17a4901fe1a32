"""What a run changes in a project's directory.

Problem: an import is repeated until the switch, and meanwhile people change users on both servers. A key that was disabled
here must not work again because MinIO still has it.

Idea: a tag on each imported entity has a digest of what the import wrote. An entity that no longer matches it was changed
here, and is kept. The directory also lists the imported users, so one who was deleted here is skipped. There is no state
file, and the whole import is one write of the directory.

Invariants: pure. Entities without the tags are never changed. No policy or group is deleted while something refers to it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import orjson

from proxy.identity.directory import Directory, Entity, Group, Holder, IamUser, ManagedPolicy, encode_directory
from ringstead.commands.imports.iam.entities import NAME_TAG
from ringstead.errors import RingsteadError

DIGEST_TAG: Final = "minio-import"
KINDS: Final = (IamUser, Group, ManagedPolicy)


class Change(NamedTuple):
    """What happens to an entity: new, updated, unchanged, deleted, kept, skipped, or conflicting: changed on both sides."""

    outcome: str
    kind: str
    name: str


def imported_in(directory: Directory) -> list[Entity]:
    """What earlier runs wrote. An entity comes before those that it can refer to."""
    return [one for kind in KINDS for one in directory.all(kind) if {NAME_TAG, DIGEST_TAG} <= one.tags.keys()]


def was_changed_here(entity: Entity) -> bool:
    """Whether an imported entity differs from what the import wrote."""
    return entity.tags[DIGEST_TAG] != _digest(entity)


def _digest(entity: Entity) -> str:
    bare = replace(entity, tags={name: value for name, value in entity.tags.items() if name != DIGEST_TAG})
    stored = orjson.loads(encode_directory(Directory("").with_(bare)))["entities"][0]
    filled = {name: value for name, value in stored.items() if value}  # a later release may add empty fields
    return hashlib.sha256(orjson.dumps(filled, option=orjson.OPT_SORT_KEYS)).hexdigest()[:32]


def merge(directory: Directory, wanted: Sequence[Entity], *, overwrite: bool) -> tuple[Directory, list[Change]]:
    """The directory with these entities in place of those of earlier runs. Raises RingsteadError."""
    entities, changes = dict(directory.entities), []
    deleted_here = directory.imported_users - _user_names(imported_in(directory))
    for entity in wanted:
        present, digest = entities.get(entity.id), _digest(entity)
        outcome = "new" if present is None else "unchanged" if _digest(present) == digest else "updated"
        if isinstance(entity, IamUser) and entity.tags[NAME_TAG] in deleted_here and not overwrite:
            outcome = "skipped"
        elif present is not None and outcome == "updated" and was_changed_here(present) and not overwrite:
            outcome = "kept" if present.tags[DIGEST_TAG] == digest else "conflicting"
        else:
            entities[entity.id] = replace(entity, tags={**entity.tags, DIGEST_TAG: digest})
        changes.append(Change(outcome, entity.kind, entity.name))
    wanted_ids = {entity.id for entity in wanted}
    gone = [entity for entity in imported_in(directory) if entity.id not in wanted_ids]
    for kind in KINDS:
        used = {reference for one in entities.values() for reference in _references(one)}
        for entity in (one for one in gone if isinstance(one, kind)):
            if not used.isdisjoint((entity.id, directory.arn(entity))):
                outcome = "kept"
            elif was_changed_here(entity) and not overwrite:
                outcome = "conflicting"
            else:
                outcome = "deleted"
                del entities[entity.id]
            changes.append(Change(outcome, entity.kind, entity.name))
        check_count(kind, sum(isinstance(one, kind) for one in entities.values()))
    after = replace(directory, entities=entities)
    return replace(after, imported_users=deleted_here | _user_names(imported_in(after))), changes


def _user_names(imported: Sequence[Entity]) -> set[str]:
    return {one.tags[NAME_TAG] for one in imported if isinstance(one, IamUser)}


def check_count(kind: type[Entity], count: int) -> None:
    """Refuse more entities than a project can have. Raises RingsteadError."""
    if count > kind.count_max:
        raise RingsteadError(
            f"a project has at most {kind.count_max:,} of the kind {kind.kind}, not {count:,}; remove unused ones"
        )


def _references(entity: Entity) -> tuple[str, ...]:
    groups = entity.groups if isinstance(entity, IamUser) else ()
    return (*entity.attached, entity.boundary, *groups) if isinstance(entity, Holder) else ()
