"""SSH keys. A private key that is made here is shown once and stored nowhere."""

from __future__ import annotations

from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import Code, Custom, Done, Facts, Field, Form, Link, Page, Table, Time
from ringstead.api.console.frame.visit import Visit
from scheduler.first_boot.keys import generate
from scheduler.requests.guests import CreateKeyPair, DeleteKeyPair, ListKeyPairs, ShowKeyPair

routes = Routes()

_DELETE: Final = Form(intro="Servers that were given this key keep it.")


@routes.page("/key-pairs", "SSH keys", cloud("keypair.list"), menu=Menu("Compute", "finger-print", 40))
async def key_pairs(visit: Visit) -> Page:
    table = Table(
        await visit.ask(ListKeyPairs(things.scope(visit))),
        {
            "Name": lambda one: things.link(one, "/key-pairs/show"),
            **things.project_column(visit),
            "Fingerprint": lambda one: Code(one.fingerprint),
            "Created": lambda one: Time(one.created_s),
        },
        empty="No keys yet. Cloud images have no password, so add a key before you create a server.",
        key=things.key_of,
        actions=["/key-pairs/delete"],
    )
    blocks = await with_hint(visit, table, ListKeyPairs, "SSH keys")
    return Page("SSH keys", blocks, buttons=things.list_buttons(visit, "/key-pairs/create"))


@routes.page("/key-pairs/show", "SSH key", cloud("keypair.show"))
async def show(visit: Visit) -> Page:
    key = await visit.ask(ShowKeyPair(*things.target(visit)))
    facts = Facts("", {"Fingerprint": Code(key.fingerprint), "Public key": Code(key.public_key, copy=True)})
    return Page(key.name, [facts], crumbs=[Link("SSH keys", "/key-pairs")])


async def _form(visit: Visit) -> Form:
    help_text = "The content of a file such as ~/.ssh/id_ed25519.pub. Leave it empty to get a new key."
    return Form([things.name_field(visit.user.name), Field("public_key", "Public key", "textarea", help=help_text)])


@routes.action("/key-pairs/create", "Add key", cloud("keypair.create"), form=_form)
async def create(visit: Visit) -> Done:
    name, public, shown = visit.text("new_name"), visit.text("public_key", ""), []
    if not public:
        made, private = generate("ringstead")
        public, shown = made.line, [Custom("private_key.html", {"name": name, "private": private})]
    await visit.ask(CreateKeyPair(name, visit.project, public))
    return Done(f"Added key {name}", show=shown)


@routes.action("/key-pairs/delete", "Delete", cloud("keypair.delete"), form=_DELETE, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return Done(f"Deleted key {(await visit.ask(DeleteKeyPair(*things.target(visit)))).name}")
