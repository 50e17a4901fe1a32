"""Barbican's types, by which a template brings the certificate of a listener.

The key manager stores only whole certificates with their keys. So a secret that is a part of one stays sealed in its stack,
and a container joins the parts.
"""

from __future__ import annotations

import base64
from typing import Final

from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Outcome, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import or_none

_PKCS12_VERSION: Final = b"\x02\x01\x03"
"""The first field of a PKCS#12 file, after the header of its sequence (RFC 7292, section 4)."""
_NOTE: Final = Property("string", "A note, as in Barbican.")
_PARTS: Final = ("certificate_ref", "intermediates_ref", "private_key_ref")


def _content(properties: Values) -> bytes:
    """Return a secret's payload. Raises BadProperty."""
    payload: str = properties["payload"]
    if not properties["payload_content_encoding"]:
        return payload.encode()
    try:
        return base64.b64decode("".join(payload.split()), validate=True)
    except ValueError:
        raise BadProperty("this is not Base64; encode it, or remove payload_content_encoding", "payload") from None


def _is_whole_certificate(content: bytes) -> bool:
    is_pkcs12 = content.startswith(b"\x30") and _PKCS12_VERSION in content[2:9]
    return is_pkcs12 or (b"PRIVATE KEY-----" in content and b"CERTIFICATE-----" in content)


async def _store(step: Step, content: bytes, passphrase: str = "") -> None:
    name = step.properties["name"] or step.default_name
    await step.ask(CreateCertificate(name, step.project, content, passphrase, any_name=True, id=step.id))


async def _is_stored(resource: Resource) -> bool:
    return bool(await resource.ask(ListCertificates(resource.project, resource.id, with_balancers=False)))


class Secret(ResourceType):
    """A part of a certificate for a `CertificateContainer`, or a whole one with its key for a listener.

    Only a whole one, as PEM or PKCS#12, appears in the Key Manager API. Any other payload stays sealed in the stack.
    """

    name = "OS::Barbican::Secret"
    needs_format_5 = True
    properties = {
        "name": Property("string", "Its name."),
        "payload": Property("string", "Its content.", required=True, secret=True),
        "payload_content_encoding": Property("string", "Set it for a binary payload.", allowed=("base64",)),
        "payload_content_type": _NOTE,
        "secret_type": _NOTE,
        "algorithm": _NOTE,
        "mode": _NOTE,
        "bit_length": Property("integer", _NOTE.description),
    }
    attributes = {"status": "Always `ACTIVE`.", "decrypted_payload": "Its payload, as it was given."}
    secret_attributes = ("decrypted_payload",)

    def validate(self, properties: Values) -> None:
        if not first_unknown([properties["payload"], properties["payload_content_encoding"]]):
            _content(properties)

    async def create(self, step: Step) -> Outcome:
        content = _content(step.properties)
        is_certificate = _is_whole_certificate(content)
        await step.save(content=base64.b64encode(content).decode(), is_certificate=is_certificate)
        if is_certificate:
            await _store(step, content)
        return Outcome({"status": "ACTIVE", "decrypted_payload": step.properties["payload"]})

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeleteCertificate(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        is_in_stack = resource.data.get("is_certificate") is False
        return last if is_in_stack or await _is_stored(resource) else None


class CertificateContainer(ResourceType):
    """A certificate for a listener's `default_tls_container_ref`. Its parts are the `get_resource` of secrets in PEM."""

    name = "OS::Barbican::CertificateContainer"
    needs_format_5 = True
    properties = {
        "name": Property("string", "Its name."),
        "certificate_ref": Property("string", "The secret with the certificate.", required=True),
        "private_key_ref": Property("string", "The secret with its key.", required=True),
        "private_key_passphrase_ref": Property("string", "The secret with the key's passphrase."),
        "intermediates_ref": Property("string", "The secret with the rest of its chain."),
    }
    attributes = {"status": "Always `ACTIVE`.", "container_ref": "Its URL in the Key Manager API."}

    async def create(self, step: Step) -> Outcome:
        parts = [await _part(step, name) for name in _PARTS]
        passphrase = await _part(step, "private_key_passphrase_ref")
        await _store(step, b"\n".join(parts), passphrase.decode(errors="replace").rstrip("\r\n"))
        return _container_outcome(step)

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeleteCertificate(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        return _container_outcome(resource) if await _is_stored(resource) else None


async def _part(step: Step, name: str) -> bytes:
    """Return the payload of the secret that a property refers to, or nothing if the property is unset."""
    if not step.properties[name]:
        return b""
    data = await step.data_of(step.properties[name])
    if "is_certificate" not in data:
        raise ResourceFailed(f"{name} refers to no secret; use the get_resource of an {Secret.name}")
    return base64.b64decode(data["content"])


def _container_outcome(resource: Resource) -> Outcome:
    return Outcome({"status": "ACTIVE", "container_ref": f"{resource.service_url}/keymanager/v1/secrets/{resource.id}"})


TYPES: Final = (Secret(), CertificateContainer())
