"""Barbican's types, by which a template brings the certificate of a listener, and secrets for its applications.

Problem: a template may give any secret, or a certificate in parts. The key manager stores only whole certificates with
their keys.

Idea: each secret is saved, sealed, in its stack, where `scheduler.service.stack.secrets` reads it for the API. A whole
certificate also goes to the key manager, under the resource's id. A certificate's container joins its parts, and stores
the whole there. A generic container exists only in the stack.

Invariant: a secret that has expired is neither created nor joined into a certificate.
"""

from __future__ import annotations

import base64
from datetime import UTC, datetime
from typing import Final

from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates, ShowStackSecret
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import or_none

_PKCS12_VERSION: Final = b"\x02\x01\x03"
"""The first field of a PKCS#12 file, after the header of its sequence (RFC 7292, section 4)."""
_NOTE: Final = Property("string", "A note, as in Barbican.")
_PARTS: Final = ("certificate_ref", "intermediates_ref", "private_key_ref")
_LABELS: Final = ("payload_content_type", "secret_type", "algorithm", "mode", "bit_length")
_EXPIRED: Final = "its expiration is in the past; give a later time, or none"
CONTAINED_MAX: Final = 100
NAME_CHARS_MAX: Final = 255
"""As in Barbican. With CONTAINED_MAX, it bounds what a list of containers must unseal."""


def _content(properties: Values) -> bytes:
    """Return a secret's payload. Raises BadProperty."""
    payload: str = properties["payload"]
    if not properties["payload_content_encoding"]:
        return payload.encode()
    try:
        return base64.b64decode("".join(payload.split()), validate=True)
    except ValueError:
        raise BadProperty("this is not Base64; encode it, or remove payload_content_encoding", "payload") from None


def _expires_s(properties: Values) -> float:
    """Return when a secret expires, or 0 if it never does. Raises BadProperty."""
    if not properties["expiration"]:
        return 0.0
    try:
        time = datetime.fromisoformat(properties["expiration"])
    except ValueError:
        raise BadProperty("this is not a time; write one like 2030-12-31T23:00:00Z", "expiration") from None
    time_s = time.replace(tzinfo=time.tzinfo or UTC).timestamp()
    if not 0 < time_s < datetime(9999, 1, 1, tzinfo=UTC).timestamp():
        raise BadProperty("write a time in the future and before the year 9999, or remove it", "expiration")
    return time_s


def _is_whole_certificate(content: bytes) -> bool:
    """Whether a payload looks like a certificate with its private key, as PKCS#12 or PEM."""
    is_pkcs12 = content.startswith(b"\x30") and _PKCS12_VERSION in content[2:9]
    return is_pkcs12 or (b"PRIVATE KEY-----" in content and b"CERTIFICATE-----" in content)


async def _store(step: Step, content: bytes, passphrase: str = "") -> None:
    """Store a certificate with its key in the key manager, under the resource's id."""
    name = step.properties["name"] or step.default_name
    await step.ask(CreateCertificate(name, step.project, content, passphrase, any_name=True, id=step.id))


async def _is_stored(resource: Resource) -> bool:
    """Whether the key manager has a certificate with the resource's id."""
    return bool(await resource.ask(ListCertificates(resource.project, resource.id, with_balancers=False)))


class Secret(ResourceType):
    """A certificate with its key for a listener, a part of one for a `CertificateContainer`, or any other secret.

    The Key Manager API lists only whole certificates, as PEM or PKCS#12. It shows any other secret by its id, until its
    stack deletes it. Members of the project can read its payload there, unless that is a private key in PEM.
    """

    name = "OS::Barbican::Secret"
    needs_format_5 = True
    properties = {
        "name": Property("string", "Its name."),
        "payload": Property("string", "Its content.", required=True, secret=True),
        "payload_content_encoding": Property("string", "Set it for a binary payload.", allowed=("base64",)),
        "expiration": Property(
            "string", "A future time in ISO 8601, by default in UTC. From then on, the API no longer has the secret."
        ),
        "payload_content_type": _NOTE,
        "secret_type": _NOTE,
        "algorithm": _NOTE,
        "mode": _NOTE,
        "bit_length": Property("integer", _NOTE.description),
    }
    attributes = {"status": "Always `ACTIVE`.", "decrypted_payload": "Its payload, as it was given."}
    secret_attributes = ("decrypted_payload",)

    def validate(self, properties: Values) -> None:
        """Check the expiration and the payload's encoding, as far as they are known. Raises BadProperty."""
        if not first_unknown(properties["expiration"]):
            _expires_s(properties)
        if first_unknown([properties["payload"], properties["payload_content_encoding"], properties["expiration"]]):
            return
        if _is_whole_certificate(_content(properties)) and properties["expiration"]:
            raise BadProperty("a certificate has its own expiration; remove this one", "expiration")

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Raise BadProperty if a new secret has expired already. A secret counts toward no quota."""
        if old or first_unknown(properties["expiration"]):
            return Demand()
        if 0 < _expires_s(properties) <= preview.now_s():
            raise BadProperty(_EXPIRED, "expiration")
        return Demand()

    async def create(self, step: Step) -> Outcome:
        """Save the secret in the stack. A whole certificate is also stored in the key manager."""
        content = _content(step.properties)
        is_certificate = _is_whole_certificate(content)
        expires_s = _expires_s(step.properties)
        if 0 < expires_s <= step.now_s():
            raise ResourceFailed(_EXPIRED)
        await step.save(
            content=base64.b64encode(content).decode(),
            is_certificate=is_certificate,
            name=step.properties["name"] or step.default_name,
            expires_s=expires_s,
            labels={name: str(step.properties[name]) for name in _LABELS if step.properties[name]},
        )
        if is_certificate:
            await _store(step, content)
        return Outcome({"status": "ACTIVE", "decrypted_payload": step.properties["payload"]})

    async def delete(self, step: Step) -> None:
        """Delete the secret from the key manager, if it is a certificate there."""
        await or_none(step.ask(DeleteCertificate(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Return the last outcome, or None if the secret has expired or its certificate was deleted."""
        if resource.data.get("expires_s"):
            found = await or_none(resource.ask(ShowStackSecret(resource.id, resource.project)))
            return last if found else None
        is_in_stack = resource.data.get("is_certificate") is False
        if is_in_stack or await _is_stored(resource):
            return last
        return None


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
        """Join the secrets with the certificate, its chain and its key, and store the whole in the key manager."""
        parts = [await _part(step, name) for name in _PARTS]
        passphrase = await _part(step, "private_key_passphrase_ref")
        await _store(step, b"\n".join(parts), passphrase.decode(errors="replace").rstrip("\r\n"))
        return _container_outcome(step)

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeleteCertificate(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Return the container's attributes, or None if the key manager no longer has its certificate."""
        return _container_outcome(resource) if await _is_stored(resource) else None


async def _part(step: Step, name: str) -> bytes:
    """Return the payload of the secret that a property refers to, or nothing if the property is unset."""
    if not step.properties[name]:
        return b""
    data = await step.data_of(step.properties[name])
    if "is_certificate" not in data:
        raise ResourceFailed(f"{name} refers to no secret; use the get_resource of an {Secret.name}")
    if 0 < data["expires_s"] <= step.now_s():
        raise ResourceFailed(f"the secret in {name} has expired; give it a later expiration")
    return base64.b64decode(data["content"])


def _container_outcome(resource: Resource) -> Outcome:
    """Return the attributes of a certificate's container: its status and its URL."""
    return Outcome({"status": "ACTIVE", "container_ref": f"{resource.service_url}/keymanager/v1/secrets/{resource.id}"})


class GenericContainer(ResourceType):
    """A named set of up to 100 secrets, which applications find through the Key Manager API. It ends with its stack."""

    name = "OS::Barbican::GenericContainer"
    needs_format_5 = True
    deletion_policies = ("Delete",)
    properties = {
        "name": Property("string", "Its name."),
        "secrets": Property(
            "list",
            "Its secrets.",
            default=[],
            items=Property(
                "map",
                fields={
                    "name": Property("string", "The secret's name in this container.", required=True),
                    "ref": Property("string", "The `get_resource` or URL of a secret of the project.", required=True),
                },
            ),
        ),
    }
    attributes = {
        "status": "Always `ACTIVE`.",
        "container_ref": "Its URL in the Key Manager API.",
        "secret_refs": "The URLs of its secrets, by their names.",
        "consumers": "Always empty: no service registers as a consumer.",
    }

    def validate(self, properties: Values) -> None:
        """Check the number of secrets and the length of names, and that none is listed twice. Raises BadProperty."""
        _check_name(properties["name"], "name")
        secrets = properties["secrets"] if isinstance(properties["secrets"], list) else []
        if len(secrets) > CONTAINED_MAX:
            raise BadProperty(f"a container has at most {CONTAINED_MAX} secrets; use several", "secrets")
        seen = set()
        for index, each in enumerate(secrets):
            if not isinstance(each, dict):
                continue
            _check_name(each["name"], "secrets", index, "name")
            for key in ("name", "ref"):
                if isinstance(each[key], str) and (key, each[key]) in seen:
                    raise BadProperty(f"an earlier secret has this {key}; list each once", "secrets", index, key)
                seen.add((key, each[key]))

    async def create(self, step: Step) -> Outcome:
        """Check that the secrets exist, and save their ids by name. The container exists only in the stack."""
        ids = {each["name"]: await _secret_id(step, each) for each in step.properties["secrets"]}
        await step.save(name=step.properties["name"] or step.default_name, secrets=ids)
        root = f"{step.service_url}/keymanager/v1"
        attributes = {
            "status": "ACTIVE",
            "container_ref": f"{root}/containers/{step.id}",
            "secret_refs": {name: f"{root}/secrets/{each}" for name, each in ids.items()},
            "consumers": [],
        }
        return Outcome(attributes)


def _check_name(name: object, *path: str | int) -> None:
    """Raise BadProperty at `path` if a name is too long."""
    if isinstance(name, str) and len(name) > NAME_CHARS_MAX:
        raise BadProperty(f"a name has at most {NAME_CHARS_MAX} characters; shorten it", *path)


async def _secret_id(step: Step, entry: Values) -> str:
    """Return the id of the project's secret that an entry of a container refers to. Raises ResourceFailed."""
    wanted: str = entry["ref"].rpartition("/")[2]
    if wanted:
        held = await or_none(step.ask(ShowStackSecret(wanted, step.project)))
        certificates = await step.ask(ListCertificates(step.project, wanted, with_balancers=False))
        if held or certificates:
            return wanted
    raise ResourceFailed(
        f"a ref names no secret of this project, or an expired one; use an {Secret.name}'s get_resource"
    )


TYPES: Final = (Secret(), CertificateContainer(), GenericContainer())
