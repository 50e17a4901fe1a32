"""What release 0.2 finds in the records and tokens that it shares with this release."""

from __future__ import annotations

import base64
import json

import pytest

from proxy.identity import identity as identity_module
from proxy.identity.users import encode_record
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from tests.ringstead.api.identity.support import SYSTEM, Caller

pytestmark = pytest.mark.slow
TRUST = {"trustor_user_id": "ops:root", "trustee_user_id": "lab:bob", "project_id": "ops", "impersonation": True}


async def stored_registry(root: Caller) -> dict:
    """As JSON."""
    record = await root.api.backend.store.records.read(ObjectName(RESERVED_ACCOUNT, b"\x00registry", b"registry"))
    return json.loads(record.data)


async def test_records_keep_their_old_fields_until_the_upgrade_is_finished(root: Caller, monkeypatch) -> None:
    """Release 0.2 takes any other field for damage, so every request that would store one is refused."""
    monkeypatch.setattr(identity_module, "has_format_3", lambda _: False)
    group = (await root("POST groups", name="g"))["id"]
    await root("PUT projects/demo/users/ops:root/roles/reader")
    await root("POST users/ops:root/application_credentials", name="ci")
    await root("PATCH users/lab:bob", name="bob")
    await root("PATCH projects/demo", name="demo")
    await root("POST projects", name="gone")
    await root("DELETE projects/gone")
    for request, body in (
        ("POST roles", {"role": {"name": "x"}}),
        ("PUT system/users/lab:bob/roles/reader", None),
        (f"PUT system/groups/{group}/roles/reader", None),
        ("PATCH users/lab:bob", {"user": {"name": "x"}}),
        ("PATCH projects/lab", {"project": {"name": "x"}}),
        ("POST services", {"service": {"type": "dns"}}),
        ("POST OS-TRUST/trusts", {"trust": TRUST | {"roles": [{"name": "member"}]}}),
    ):
        answer = await root.send(request, body)
        assert (answer.status_code, "upgrade finish" in answer.text) == (400, True), request
    registry = await stored_registry(root)
    profile = json.loads(encode_record(await root.api.backend.identity.users.read("ops:root")))["profile"]
    assert registry["version"] == 1
    for stored, fields in (
        (registry, "version domains projects groups"),
        (registry["projects"]["demo"], "name description enabled domain tags"),
        (registry["groups"][group], "id name description domain assignments"),
        (
            profile,
            "domain description default_project enabled missing suspended assignments groups credentials revoked",
        ),
        (profile["credentials"][0], "id name project role description expires_s unrestricted salt secret_hash"),
    ):
        assert list(stored) == fields.split()


async def test_new_parts_have_versions_that_the_last_release_refuses(root: Caller) -> None:
    """It can't drop a custom role by writing the registry, or take a trust's token for the trustee's own."""
    await root("POST roles", name="x")
    assert (await stored_registry(root))["version"] == 2
    trust = await root("POST OS-TRUST/trusts", **TRUST, roles=[{"name": "reader"}])
    logins = (("bob", None), ("bob", {"OS-TRUST:trust": {"id": trust["id"]}}), ("root", SYSTEM))
    texts = [(await root.login(*one)).text.removeprefix("AUTH_tk") for one in logins]
    assert [base64.urlsafe_b64decode(text + "==")[16] for text in texts] == [2, 3, 3]
