"""A bucket as a static website. Turning it on makes nothing public; routing rules that an S3 client has set are kept."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit
from xml.etree.ElementTree import Element, tostring

from proxy.access.authorization import Action, RequestFacts, Resource, Who, may
from proxy.s3.xml import document, element
from ringstead.api.console.buckets.bucket import Bucket, client_of
from ringstead.api.console.frame.routes import MEMBER, Routes
from ringstead.api.console.frame.view import Badge, Cell, Code, Done, Field, Form, Link
from ringstead.api.console.frame.visit import Visit

routes = Routes()

_INDEX: Final = "IndexDocument/Suffix"
_ERROR: Final = "ErrorDocument/Key"


async def _site(visit: Visit) -> Element:
    answer = await client_of(visit).setting("website")
    return answer.xml if answer else Element("WebsiteConfiguration")


def _redirect(site: Element) -> str:
    return "://".join(filter(None, (site.findtext(f"RedirectAllRequestsTo/{tag}") for tag in ("Protocol", "HostName"))))


def _address(bucket: Bucket) -> Cell:
    backend = bucket.visit.backend
    domains, store = backend.proxy.website_domains, urlsplit(backend.store_url(bucket.visit.request))
    if not domains:
        return "None until an administrator sets website_domains."
    host = bucket.name if bucket.name in domains else f"{bucket.name}.{domains[0]}"
    return Code(f"{store.scheme}://{host}{f':{store.port}' if store.port else ''}/", copy=True)


async def website_facts(bucket: Bucket) -> dict[str, Cell]:
    visit, site = bucket.visit, await _site(bucket.visit)
    if not len(site):
        return {"State": Badge("off")}
    facts: dict[str, Cell] = {"State": Badge("on", "good"), "Address": _address(bucket)}
    if target := _redirect(site):
        return {**facts, "Redirects to": target}
    index, anybody = site.findtext(_INDEX, ""), Who(None, facts=RequestFacts(visit.client, True, {}, {}))
    if not may(anybody, Action.GET_OBJECT, Resource(bucket.settings, index.encode()), visit.backend.clock()).allowed:
        facts["Visitors"] = ("see public objects only.", Link("Give access", "/buckets/access", bucket.query))
    return {**facts, "Index page": index, "Error page": site.findtext(_ERROR, "")}


async def _form(visit: Visit) -> Form:
    site = await _site(visit)
    example = "Such as https://www.example.org. It replaces the pages above and any routing rules."
    fields = [
        Field("on", "Serve this bucket as a website", "checkbox", value=True),
        Field("index", "Index page", value=site.findtext(_INDEX, "index.html")),
        Field("error", "Error page", value=site.findtext(_ERROR, ""), help="Such as 404.html."),
        Field("redirect", "Redirect everything to", value=_redirect(site), help=example, advanced=not _redirect(site)),
    ]
    return Form(fields, "Visitors see only the objects that anyone may read.", submit="Save")


@routes.action("/buckets/website", "Set website", MEMBER, form=_form)
async def set_website(visit: Visit) -> Done:
    if not visit.flag("on"):
        await client_of(visit).ask("DELETE", "", {"website": ""})
        return Done("The website is off")
    scheme, _, host = visit.text("redirect", "").rstrip("/").rpartition("://")
    if host:
        target = element("HostName", host) + (scheme and element("Protocol", scheme.lower()))
        content = f"<RedirectAllRequestsTo>{target}</RedirectAllRequestsTo>"
    else:
        content = f"<IndexDocument>{element('Suffix', visit.text('index'))}</IndexDocument>"
        if error := visit.text("error", ""):
            content += f"<ErrorDocument>{element('Key', error)}</ErrorDocument>"
        content += "".join(tostring(rules, "unicode") for rules in (await _site(visit)).iter("RoutingRules"))
    await client_of(visit).ask("PUT", "", {"website": ""}, document("WebsiteConfiguration", content))
    return Done("The website is on")
