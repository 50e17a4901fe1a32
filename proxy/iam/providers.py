"""A project's OpenID Connect providers: whose tokens it accepts, and for which clients.

Thumbprints are stored for the tools that send them. Certificates are verified by their authorities (see `issuers`).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from proxy.iam.call import Call, Operation
from proxy.iam.issuers import Issuers
from proxy.iam.protocol import IamError, Result, check_limit
from proxy.iam.tags import show_tags, with_tags
from proxy.identity.directory import Provider
from proxy.s3.dates import iso_date

CLIENTS_MAX: Final = 100
THUMBPRINTS_MAX: Final = 5


def _with_clients(provider: Provider, client_ids: Iterable[str]) -> Provider:
    distinct = tuple(dict.fromkeys(client_ids))
    check_limit(len(distinct), CLIENTS_MAX, "client ids for a provider")
    return replace(provider, client_ids=distinct)


def _with_thumbprints(call: Call, provider: Provider) -> Provider:
    thumbprints = tuple(call.parameters.members("ThumbprintList", chars_max=40))
    check_limit(len(thumbprints), THUMBPRINTS_MAX, "thumbprints for a provider")
    return replace(provider, thumbprints=thumbprints)


async def _create(issuers: Issuers, call: Call) -> Result:
    url = call.parameters.text("Url")
    if not issuers.allows(url):
        raise IamError("InvalidInput", f"{url} is not in the proxy's setting oidc_issuers; ask the operator to add it.")
    provider = _with_thumbprints(call, replace(with_tags(call, call.proposed(Provider)), url=url))
    await call.save(_with_clients(provider, call.parameters.members("ClientIDList")))
    return {"OpenIDConnectProviderArn": call.directory.arn(provider), "Tags": show_tags(provider.tags.items())}


async def _get(call: Call) -> Result:
    provider = call.get(Provider)
    return {
        "Url": provider.url.removeprefix("https://"),
        "ClientIDList": provider.client_ids,
        "ThumbprintList": provider.thumbprints,
        "CreateDate": iso_date(provider.created_us),
        "Tags": show_tags(provider.tags.items()),
    }


async def _list(call: Call) -> Result:
    arns = sorted(map(call.directory.arn, call.directory.all(Provider)))
    return {"OpenIDConnectProviderList": [{"Arn": arn} for arn in arns]}


async def _delete(call: Call) -> None:
    await call.delete(call.get(Provider))


async def _add_client(call: Call) -> None:
    provider = call.get(Provider)
    await call.save(_with_clients(provider, (*provider.client_ids, call.parameters.text("ClientID", chars_max=255))))


async def _remove_client(call: Call) -> None:
    provider, client_id = call.get(Provider), call.parameters.text("ClientID")
    await call.save(_with_clients(provider, (one for one in provider.client_ids if one != client_id)), revokes=True)


async def _update_thumbprints(call: Call) -> None:
    await call.save(_with_thumbprints(call, call.get(Provider)))


def operations(issuers: Issuers) -> dict[str, Operation]:
    new = "Url ClientIDList ThumbprintList Tags"
    return {
        "CreateOpenIDConnectProvider": Operation(partial(_create, issuers), Provider, new, creates=True),
        "GetOpenIDConnectProvider": Operation(_get, Provider),
        "ListOpenIDConnectProviders": Operation(_list, None, lists=Provider.kind),
        "DeleteOpenIDConnectProvider": Operation(_delete, Provider),
        "AddClientIDToOpenIDConnectProvider": Operation(_add_client, Provider, "ClientID"),
        "RemoveClientIDFromOpenIDConnectProvider": Operation(_remove_client, Provider, "ClientID"),
        "UpdateOpenIDConnectProviderThumbprint": Operation(_update_thumbprints, Provider, "ThumbprintList"),
    }
