"""What Swift has and this store has not: refused by name, with nothing changed."""

from __future__ import annotations

import pytest

from proxy.swift.settings import SwiftSettings, info_document
from tests.proxy.swift.conftest import Cloud

CONTAINER = (("X-Container-Sharding", "true"),)
OBJECT = (
    ("X-Container-Sync-Auth", "realm nonce signature"),
    ("X-Static-Large-Object", "true"),
    ("Content-Range", "bytes 0-1/4"),
)


async def state(cloud: Cloud) -> list[object]:
    """All that a client sees of ada's account, its container c and the object c/o."""
    seen: list[object] = [(await cloud.ask("GET", "c/o")).body]
    seen += [await cloud.names("/v1/AUTH_science"), await cloud.names("c")]
    for path in ("/v1/AUTH_science", "c", "c/o"):
        headers = (await cloud.ask("HEAD", path)).headers
        seen.append({name: value for name, value in headers.items() if name != "x-openstack-request-id"})
    return seen


@pytest.mark.parametrize(
    ("path", "methods", "headers"),
    [
        ("c", ("PUT", "POST"), CONTAINER),
        ("new", ("PUT",), CONTAINER),
        ("c/o", ("PUT", "POST", "DELETE", "COPY"), OBJECT),
        ("c/new", ("PUT",), OBJECT),
    ],
)
async def test_headers_of_missing_features(
    cloud: Cloud, path: str, methods: tuple[str, ...], headers: tuple[tuple[str, str], ...]
) -> None:
    """400 with the header's name, and account, container and object are as before."""
    await cloud.put("c/o", b"data")
    before = await state(cloud)
    for method in methods:
        for name, value in headers:
            answer = await cloud.ask(method, path, b"", destination="c/copy", **{name.replace("-", "_"): value})
            assert answer.status == 400, (method, name)
            assert name in answer.body.decode()
    assert await state(cloud) == before


async def test_settings_that_ask_for_what_is_the_case(cloud: Cloud) -> None:
    """Nothing to switch off or remove is no error; neither is the one version that an object has."""
    for name, value in (
        ("X-Versions-Enabled", "false"),
        ("X-Versions-Location", ""),
        ("X-Remove-Versions-Location", "x"),
        ("X-Container-Sync-To", ""),
        ("X-Container-Meta-Quota-Bytes", ""),
    ):
        assert (await cloud.ask("POST", "c", **{name.replace("-", "_"): value})).status == 204, name
    for value in ("", "{}"):
        assert (await cloud.ask("POST", "/v1/AUTH_science", x_account_access_control=value)).status == 204
    await cloud.put("c/o", b"data")
    for query in ("version-id=null", "version-id=", "symlink=get", "unknown=1"):
        assert (await cloud.ask("GET", f"c/o?{query}")).body == b"data"
    assert (await cloud.ask("DELETE", "c/o?version-id=null")).status == 204
    assert (await cloud.ask("GET", "c/o")).status == 404


async def test_info_has_no_part_for_administrators(cloud: Cloud) -> None:
    """There is no information that needs an administrator's signature."""
    document = info_document(SwiftSettings(), "1")
    assert document["tempauth"] == {"account_acls": True}
    assert (await cloud.ask("GET", "/info?swiftinfo_sig=00&swiftinfo_expires=1", by=None)).status == 403
