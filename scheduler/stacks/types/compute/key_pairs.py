"""Key pairs. Servers refer to one by its name, which is unique in a project."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import trio

from scheduler.errors import RequestError
from scheduler.first_boot import certificates, keys
from scheduler.requests.guests import CreateKeyPair, DeleteKeyPair, ShowKeyPair
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Outcome, Resource, ResourceType, Step
from scheduler.stacks.types.compute.steps import known
from scheduler.stacks.types.lookups import check_not_retained, or_none


class KeyPair(ResourceType):
    """A public key for logging in to servers. It belongs to the project. Its reference is its name."""

    name = "OS::Nova::KeyPair"
    properties = {
        "name": Property("string", "A name that no other key pair of the project has.", required=True),
        "public_key": Property("string", "An OpenSSH key or a certificate. Without it, a new key is generated."),
        "save_private_key": Property("boolean", "Keep the private half of a generated key.", default=False),
        "type": Property("string", "The kind of key.", default="ssh", allowed=("ssh", "x509")),
    }
    attributes: Mapping[str, str] = {
        "public_key": "The public key.",
        "private_key": "The private key if it was saved, and otherwise empty.",
    }
    secret_attributes = ("private_key",)

    def validate(self, properties: Values) -> None:
        """Check that a given public key or certificate can be parsed. Raises BadProperty."""
        text = known(properties["public_key"])
        if text and known(properties["type"]):
            try:
                keys.public_keys(certificates.ssh_key_of(text) if properties["type"] == "x509" else text)
            except RequestError as error:
                raise BadProperty(str(error), "public_key") from None

    async def create(self, step: Step) -> Outcome:
        """Register the public key. If none is given, generate a pair and save it first, so that a repeat uses the same."""
        name = step.properties["name"]
        is_x509 = step.properties["type"] == "x509"
        public = step.properties["public_key"] or step.data.get("public_key", "")
        if not public:
            if is_x509:
                public, private = await trio.to_thread.run_sync(certificates.generate, step.project, step.now_s())
            else:
                key, private = keys.generate(name)
                public = key.line
            await step.save(public_key=public, private_key=private if step.properties["save_private_key"] else "")
        await step.ask(CreateKeyPair(name, step.project, public, verbatim=True, x509=is_x509, id=step.id))
        return Outcome({"public_key": public, "private_key": step.data.get("private_key", "")}, name)

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeleteKeyPair(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Return the key pair's last attributes and its name, or None if it is gone."""
        pair = await or_none(resource.ask(ShowKeyPair(resource.id, resource.project)))
        if pair is None:
            return None
        return Outcome({"public_key": pair.certificate or pair.public_key, **last.attributes}, pair.name)

    async def release(self, step: Step, successor: Values) -> None:
        """Delete the key pair if its replacement takes its name. Raises ResourceFailed if it is retained."""
        if successor.get("name") == step.properties["name"]:
            check_not_retained(step)
            await self.delete(step)

    async def reclaim(self, step: Step) -> None:
        """Create the key pair again with the same key, because `release` may have deleted it."""
        await self.create(step)


TYPES: Final = (KeyPair(),)
