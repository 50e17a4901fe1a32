"""The actions that encrypt disks on the ring, and the setting for new ones."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.console.cloud.things import target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Button, Cell, Done, Facts, Field, Form, Refused
from ringstead.api.console.frame.visit import Visit
from scheduler.lifecycle.ring_upkeep.conversions import Conversions
from scheduler.requests.ring_upkeep import EncryptAllDisks, EncryptServer, EncryptVolume, SetRingUpkeep, ShowRingUpkeep
from scheduler.requests.storage import ShowRingHealth

routes = Routes()

_INTRO: Final = (
    "Guests keep running. New writes are encrypted at once, and data and snapshots follow in the background."
)


async def ring_encryption_facts(visit: Visit) -> Facts:
    """The box on the ring's page: the setting, and how many disks are encrypted."""
    settings = (await visit.ask(ShowRingUpkeep())).settings
    health = await visit.ask(ShowRingHealth())
    facts: dict[str, Cell] = {
        "New disks": "encrypted" if settings.encrypts else "not encrypted",
        "Existing disks": (health and health.encryption_text) or "none is encrypted",
    }
    return Facts("Encryption", facts, [Button("/storage/encryption"), Button("/storage/encrypt")])


async def _form(visit: Visit) -> Form:
    new_key = Field("new_key", "Give encrypted disks a new key, which rewrites their data", "checkbox")
    return Form([new_key] if visit.admin else [], _INTRO)


def _outcome(done: Conversions) -> Done:
    """Say what has begun. Raises Refused if a disk was left as it is."""
    if done.refusals:
        raise Refused(f"{done.text.capitalize()}. Refused: {done.refusals[0]}")
    return Done("; ".join(filter(None, (done.text, done.off_ring_text))))


@routes.action("/servers/encrypt", "Encrypt", cloud(EncryptServer.action), form=_form)
async def encrypt_server(visit: Visit) -> Done:
    return _outcome(await visit.ask(EncryptServer(*target(visit), visit.flag("new_key"))))


@routes.action("/volumes/encrypt", "Encrypt", cloud(EncryptVolume.action), form=_form, bulk=True)
async def encrypt_volume(visit: Visit) -> Done:
    return _outcome(await visit.ask(EncryptVolume(*target(visit), visit.flag("new_key"))))


@routes.action("/storage/encrypt", "Encrypt all disks", cloud(EncryptAllDisks.action, in_project=False), form=_form)
async def encrypt_all(visit: Visit) -> Done:
    request = EncryptAllDisks(visit.flag("new_key"))
    done = await visit.ask(request)
    while done.resume_after:
        done = done.plus(await visit.ask(replace(request, after=done.resume_after)))
    return _outcome(done)


async def _setting_form(visit: Visit) -> Form:
    settings = (await visit.ask(ShowRingUpkeep())).settings
    field = Field("encrypts", "Encrypt new disks", "checkbox", value=bool(settings.encrypts))
    return Form(
        [field], "Existing disks stay as they are. Without the master key, encrypted disks are lost.", submit="Save"
    )


@routes.action("/storage/encryption", "Change", cloud(SetRingUpkeep.action, in_project=False), form=_setting_form)
async def set_encryption(visit: Visit) -> Done:
    encrypts = visit.flag("encrypts")
    await visit.ask(SetRingUpkeep(encrypts=encrypts))
    return Done("New disks are encrypted" if encrypts else "New disks are not encrypted")
