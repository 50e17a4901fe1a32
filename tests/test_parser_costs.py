"""Parsers of client input cost no more than their input is long, and check counts before other work.

Cost is the number of Python lines that run, so no test depends on the clock. Work inside C is not seen that way. The inputs
that once made such work explode (name spaces, signed headers, a regular expression) have tests of their own at the end.
"""

from __future__ import annotations

import base64
import gc
import hmac
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, NamedTuple
from xml.etree.ElementTree import fromstring

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from starlette.datastructures import QueryParams

from proxy.access import bucket_policy, container_acl
from proxy.access.policy_language import PolicyKind, parse_policy
from proxy.forwarding import TrustedProxies, may_hide_client
from proxy.http.chunked_coding import ChunkedDecoder
from proxy.http.conditions import entity_tags
from proxy.http.head import HeadParser
from proxy.http.limits import HttpLimits
from proxy.http.message import parse_query
from proxy.http.ranges import parse_ranges
from proxy.iam.protocol import Parameters
from proxy.iam.web_identity import verify_token
from proxy.identity.directory import Directory, Provider
from proxy.identity.users import User
from proxy.s3 import xml
from proxy.s3.acls import Acls
from proxy.s3.body.chunked import TRAILER_BYTES_MAX, AwsChunkedDecoder
from proxy.s3.body.form import FormReader
from proxy.s3.buckets import cors, encryption, inventory, lifecycle, object_lock, shapes
from proxy.s3.buckets.configurations import CONFIGURATIONS
from proxy.s3.buckets.notifications import read_notifications
from proxy.s3.buckets.website import read_website
from proxy.s3.errors import S3Error
from proxy.s3.objects import post_policy
from proxy.s3.objects.completion import parse_parts
from proxy.s3.objects.deletes import parse_delete
from proxy.s3.request.headers import object_metadata
from proxy.s3.request.query_headers import split_query
from proxy.s3.request.tags import parse_tag_header, tags_in
from proxy.s3.signature import sigv2, sigv4, sigv4_claim
from proxy.store.bucket_settings.cors import Rule, preflight_headers
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import Manifest, Segment
from proxy.swift import metadata as swift_metadata
from proxy.swift.errors import SwiftError
from proxy.swift.listings import chosen_format
from proxy.swift.objects import manifest_deletion
from proxy.swift.objects.bulk import parse_paths
from proxy.swift.objects.static_large import parse_manifest
from proxy.swift.settings import SwiftSettings
from ringstead.api.console.frame.inputs import Inputs, cookie_value, decode
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import ITEMS_MAX, Fields
from ringstead.api.ec2.protocol import parse_parameters
from ringstead.api.image import filters as image_filters
from ringstead.api.image.document import settings_of
from ringstead.api.network import lists as network_lists
from scheduler.errors import RequestError
from scheduler.first_boot.keys import KEYS_MAX, generate, public_keys
from scheduler.first_boot.user_data import DEPTH_MAX, VALUES_MAX, check_user_data
from scheduler.images import xva
from scheduler.images.formats import BadImage

REFUSALS = (S3Error, SwiftError, ApiError, RequestError, xml.MalformedDocument)
SWIFT = SwiftSettings()
EVERYBODY = "<Grantee><URI>http://acs.amazonaws.com/groups/global/AllUsers</URI></Grantee>"


class Case(NamedTuple):
    """A parser, a maker of its input with so many items, and the number to try."""

    parse: Callable[[Any], object]
    make: Callable[[int], Any]
    count: int

    def cost(self, count: int) -> int:
        """The lines that run for so many items."""
        given, line_count = self.make(count), 0
        for remembered in (sigv4_claim._parse_dated, sigv4_claim._parse_fixed):
            remembered.cache_clear()

        def trace(frame: object, event: str, argument: object) -> Callable[..., object]:
            nonlocal line_count
            line_count += 1
            return trace

        before = sys.gettrace()
        gc.disable()  # a collection would count the lines of other tests' finalizers
        sys.settrace(trace)
        try:
            with suppress(*REFUSALS):
                self.parse(given)
        finally:
            sys.settrace(before)
            gc.enable()
        return line_count


class Body:
    """A request's body that is there at once."""

    def __init__(self, data: bytes) -> None:
        self._data, self.length = data, len(data)

    async def read(self) -> bytes:
        data, self._data = self._data, b""
        return data


def finished(coroutine: Coroutine[Any, Any, object]) -> None:
    """Run a coroutine that never waits."""
    with pytest.raises(StopIteration):
        coroutine.send(None)


def text(item: str, frame: str = "@") -> Callable[[int], bytes]:
    """`frame` with so many items in place of its @. In each, # is its number."""
    return lambda count: frame.replace("@", "".join(item.replace("#", str(n + 1)) for n in range(count))).encode()


def tree(item: str, frame: str = "@") -> Callable[[int], Any]:
    """The same as the content of an XML document."""
    return lambda count: fromstring(text(item, f"<Root>{frame}</Root>")(count))


def policy(statement: str, item: str) -> Callable[[int], str]:
    """A policy with one statement."""
    frame = '{"Version":"2012-10-17","Statement":{"Effect":"Allow",' + statement + "}}"
    return lambda count: text(item, frame)(count).decode()


def read_acl(document: Any, headers: dict[bytes, bytes] | None = None) -> None:
    """Without a store, so a look-up of a grantee fails the test."""
    user = User("main", "tester")
    if document is not None:
        document.tag = "AccessControlPolicy"
    finished(
        Acls(SimpleNamespace(records=None)).requested(user, ContainerSettings(user.account), headers or {}, document)
    )


def delete_in_bulk(data: bytes) -> None:
    """The list of a bulk delete, as it is parsed."""
    parse_paths(data, SWIFT.bulk_delete_count_max)


SIGNED_S = 1_369_353_600
AMZ_DATE = "20130524T000000Z"
CREDENTIAL = "key/20130524/r/s3/aws4_request"
V4_HEADER = f"AWS4-HMAC-SHA256 Credential={CREDENTIAL}, SignedHeaders=host;x-amz-content-sha256;x-amz-date@, Signature="
V4_QUERY = (
    f"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={CREDENTIAL}&X-Amz-Date={AMZ_DATE}&X-Amz-Expires=60"
    "&X-Amz-SignedHeaders=host@&X-Amz-Signature="
)
ZEROS = "0" * 64
SignedRequest = tuple[bytes, dict[bytes, bytes]]


def amz_headers(count: int) -> dict[bytes, bytes]:
    return {b"x-amz-%d" % (n + 1): b"a  b " * 20 for n in range(count)}


def v4_request(item: str, *, presigned: bool, header_count: int = 0) -> Callable[[int], SignedRequest]:
    """Query and headers with so many items after the last signed header, and a signature of zeros."""

    def make(count: int) -> SignedRequest:
        headers = {b"host": b"h", **amz_headers(min(count, header_count))}
        if presigned:
            return text(item, V4_QUERY + ZEROS)(count), headers
        fixed = {b"x-amz-date": AMZ_DATE.encode(), b"x-amz-content-sha256": sigv4.UNSIGNED.encode()}
        return b"", {**headers, **fixed, b"authorization": text(item, V4_HEADER + ZEROS)(count)}

    return make


def v4_signed(make: Callable[[int], SignedRequest]) -> Callable[[int], SignedRequest]:
    """The same with the right signature."""

    def signed(count: int) -> SignedRequest:
        query, headers = make(count)
        claim = sigv4.parse_claim(query, headers)
        to_sign = sigv4.string_to_sign(claim, sigv4.canonical_request(claim, "GET", b"/", query, headers))
        signature = hmac.digest(sigv4.signing_key("secret", claim.date, "r"), to_sign, "sha256").hex().encode()
        zeros = ZEROS.encode()
        return query.replace(zeros, signature), {name: one.replace(zeros, signature) for name, one in headers.items()}

    return signed


def verify_v4(request: SignedRequest) -> None:
    sigv4.Verifier().verify(sigv4.parse_claim(*request), "secret", "GET", b"/", *request, SIGNED_S)


def v2_header(count: int) -> SignedRequest:
    headers = {**amz_headers(count), b"date": b"Fri, 24 May 2013 00:00:00 GMT", b"authorization": b"AWS key:x"}
    return b"", headers


def v2_query(count: int) -> SignedRequest:
    return text("&x-amz-#=%20&acl", f"AWSAccessKeyId=key&Expires={SIGNED_S}&Signature=x@")(count), {}


def verify_v2(request: SignedRequest) -> None:
    """A wrong signature of a bucket's address costs most: it is checked twice."""
    sigv2.verify(sigv2.parse_claim(*request), "secret", "GET", b"/b", *request, SIGNED_S, None)


def read_trailers(data: bytes) -> None:
    decoder = AwsChunkedDecoder(0, False)
    decoder.feed(data)
    decoder.end()


def forwarded(*names: bytes) -> Callable[[bytes], None]:
    """Reads a request from a trusted proxy that has the input in each of these headers."""

    def restore(value: bytes) -> None:
        headers = dict.fromkeys(names, value)
        may_hide_client(headers)
        TrustedProxies(["10.0.0.0/8", "fd00::/8"]).restore(
            SimpleNamespace(client="10.0.0.1:1", headers=headers, scheme="http")
        )

    return restore


ISSUER_KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
PROVIDER = Provider(name="issuer.test", id="p", url="https://issuer.test", client_ids=("client",))


def token(claims: Callable[[int], dict[str, Any]]) -> Callable[[int], str]:
    """A web identity token with these claims as well."""
    usual = {"iss": PROVIDER.url, "sub": "s", "aud": "client", "exp": SIGNED_S}
    return lambda count: jwt.encode(usual | claims(count), ISSUER_KEY, "EdDSA")


def read_token(given: str) -> None:
    async def keys(issuer: str, key_id: object) -> list[Any]:
        return [jwt.algorithms.OKPAlgorithm.to_jwk(ISSUER_KEY.public_key(), as_dict=True)]

    assert len(given) <= 20_000
    finished(verify_token(given, Directory("main", {"p": PROVIDER}), SimpleNamespace(keys=keys), SIGNED_S))


def ssh_keys(count: int) -> str:
    return "\n".join(generate("c " * 470)[0].line for _ in range(count))


def ssh2_block(count: int) -> str:
    """With a comment that is continued over so many lines."""
    comment, body = "c\\\n" * count, generate("")[0].line.split()[1]
    return f"---- BEGIN SSH2 PUBLIC KEY ----\nComment: {comment}c\n{body}\n---- END SSH2 PUBLIC KEY ----\n"


def preflight(requested: bytes) -> object:
    return preflight_headers((Rule(("*",), ("GET",), ("*",)),), b"o", b"GET", requested)


def filter_no_networks(query: bytes) -> None:
    network_lists._matching(SimpleNamespace(request=SimpleNamespace(query_params=QueryParams(query))), [], ())


NESTED_LISTS = "[" * (DEPTH_MAX - 2) + "]" * (DEPTH_MAX - 2) + ","
RULE = "<Rule><Status>Enabled</Status><Filter>%s</Filter><Expiration><Days>1</Days></Expiration></Rule>"
TAG = "<Tag><Key>#</Key><Value/></Tag>"
CORS_RULE = "<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>%s</CORSRule>"
QUEUE = "<QueueConfiguration><Queue>q</Queue>%s</QueueConfiguration>"
WEBSITE = "<IndexDocument><Suffix>i</Suffix></IndexDocument><RoutingRules>@</RoutingRules>"
ROUTING_RULE = "<RoutingRule><Redirect><Protocol>https</Protocol></Redirect></RoutingRule>"
INVENTORY = (
    "<Id>i</Id><IsEnabled>true</IsEnabled><IncludedObjectVersions>All</IncludedObjectVersions><OptionalFields>@"
    "</OptionalFields><Destination><S3BucketDestination><Bucket>b</Bucket><Format>CSV</Format></S3BucketDestination>"
    "</Destination><Schedule><Frequency>Daily</Frequency></Schedule>"
)
STATEMENT = '{"Sid":"#","Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"*"},'
FIELD = '--b\r\nContent-Disposition: form-data; name="%s"\r\n\r\nx\r\n'

AT_THE_LIMIT = {
    "XML elements": Case(lambda data: xml.parse(data, "R"), text("<a/>", "<R>@</R>"), xml.NODES_MAX - 1),
    "XML attributes": Case(lambda data: xml.parse(data, "R"), text(' a#=""', "<R@/>"), xml.NODES_MAX - 1),
    "lifecycle rules": Case(lifecycle.read_rules, tree(RULE % ""), 1000),
    "CORS rules": Case(cors.read_rules, tree(CORS_RULE % ""), 100),
    "CORS headers": Case(cors.read_rules, tree("<AllowedHeader>a</AllowedHeader>", CORS_RULE % "@"), 16_000),
    "tags": Case(lambda root: tags_in(root, 50), tree(TAG), 50),
    "tag header": Case(lambda data: parse_tag_header(data.decode()), text("k#=v&"), 10),
    "ACL": Case(
        read_acl,
        tree(f"<Grant>{EVERYBODY}<Permission>READ</Permission></Grant>", "<AccessControlList>@</AccessControlList>"),
        8000,
    ),
    "notifications": Case(read_notifications, tree(QUEUE % ""), 100),
    "notification events": Case(read_notifications, tree("<Event>s3:ObjectCreated:*</Event>", QUEUE % "@"), 30_000),
    "website": Case(read_website, tree(ROUTING_RULE, WEBSITE), 50),
    "inventory": Case(lambda root: shapes.read(root, inventory._SHAPE), tree("<Field>Size</Field>", INVENTORY), 50_000),
    "public access block": Case(
        CONFIGURATIONS["PublicAccessBlock"].read, tree("<BlockPublicAcls>1</BlockPublicAcls>"), 29_000
    ),
    "DeleteObjects": Case(parse_delete, tree("<Object><Key>#</Key></Object>"), 1000),
    "CompleteMultipartUpload": Case(parse_parts, tree("<Part><PartNumber>#</PartNumber><ETag/></Part>"), 10_000),
    "policy statements": Case(
        lambda data: bucket_policy.parse(data.decode().replace(",]", "]"), "b"),
        text(STATEMENT, '{"Statement":[@]}'),
        250,
    ),
    "policy resources": Case(
        lambda given: bucket_policy.parse(given, "b"),
        policy('"Principal":"*","Action":"s3:*","Resource":[@"*"]', '"arn:aws:s3:::b/#",'),
        950,
    ),
    "policy actions": Case(
        lambda given: parse_policy(given, PolicyKind.IDENTITY), policy('"Resource":"*","Action":[@"*"]', '"a:#",'), 2300
    ),
    "policy conditions": Case(
        lambda given: parse_policy(given, PolicyKind.IDENTITY),
        policy('"Resource":"*","Action":"*","Condition":{"StringEquals":{@"a.b:c":""}}', '"a.b:#":"",'),
        1400,
    ),
    "POST policy": Case(
        lambda data: post_policy.parse_policy(base64.b64encode(data).decode()),
        text('{"k#":"v"},', '{"expiration":"2099-01-01T00:00:00Z","conditions":[@{"bucket":"b"}]}'),
        199,
    ),
    "POST form": Case(
        lambda data: finished(FormReader(Body(data), b"b").read_fields()), text(FIELD % "#", "@" + FIELD % "file"), 100
    ),
    "aws-chunked": Case(lambda data: AwsChunkedDecoder(1 << 30, False).feed(data), text("1\r\nx\r\n"), 10_000),
    "HTTP chunks": Case(lambda data: ChunkedDecoder(1 << 30).feed(data), text("1\r\nx\r\n"), 10_000),
    "HTTP head": Case(
        lambda data: HeadParser(HttpLimits()).parse(data), text("a: #\r\n", "GET / HTTP/1.1\r\nHost: h\r\n@\r\n"), 199
    ),
    "query": Case(lambda data: split_query(parse_query(data), {}), text("x-amz-#&"), 1500),
    "S3 metadata": Case(object_metadata, lambda count: {b"x-amz-meta-%d" % n: b"v" for n in range(count)}, 200),
    "ranges": Case(lambda data: parse_ranges(data, 1 << 30), text(",#-#", "bytes=0-0@"), 1700),
    "entity tags": Case(entity_tags, text('"#",'), 2400),
    "Swift ACL": Case(lambda data: container_acl.clean_write_acl(data.decode()), text("a,"), 2048),
    "Swift manifest": Case(
        lambda data: parse_manifest(data, SWIFT),
        text(',{"path":"c/#"}', '[{"path":"c/0"}@]'),
        SWIFT.slo_segment_count_max - 1,
    ),
    "IAM parameters": Case(lambda data: Parameters(b"", data).members("TagKeys"), text("TagKeys.member.#=k&"), 250),
    "EC2 parameters": Case(lambda data: parse_parameters(data).parts("Filter"), text("Filter.#.Name=n&"), 1999),
    "OpenStack list": Case(lambda given: Fields(given).texts("a"), lambda count: {"a": ["x"] * count}, ITEMS_MAX),
    "OpenStack map": Case(
        lambda given: Fields(given).text_map("a"), lambda count: {"a": {str(n): "" for n in range(count)}}, ITEMS_MAX
    ),
    "image properties": Case(settings_of, lambda count: {str(n): "" for n in range(count)}, ITEMS_MAX),
    "console form": Case(lambda data: Inputs(decode(data)), text("a=#&"), 11_999),
    "user data": Case(check_user_data, text("key#: " + "v" * 54 + "\n", "#cloud-config\n@"), 1000),
    "user data lists": Case(check_user_data, text(NESTED_LISTS, "#cloud-config\na: [@]"), VALUES_MAX // DEPTH_MAX),
    "user data aliases": Case(check_user_data, text("*a,", f"#cloud-config\na: &a [{'x,' * 99}]\nb: [@]"), 998),
    "SigV4 header": Case(verify_v4, v4_signed(v4_request(";x-amz-#", presigned=False, header_count=196)), 997),
    "SigV4 presigned headers": Case(
        verify_v4, v4_signed(v4_request(";x-amz-#", presigned=True, header_count=199)), 999
    ),
    "SigV4 presigned query": Case(verify_v4, v4_signed(v4_request("&#=%20", presigned=True)), 1800),
    "aws-chunked trailers": Case(read_trailers, text("a#: v\r\n", "0\r\n@"), 900),
    "HTTP trailers": Case(lambda data: ChunkedDecoder(0).feed(data), text("a: v\r\n", "0\r\n@\r\n"), 1360),
    "X-Forwarded-For": Case(forwarded(b"x-forwarded-for"), text(",[fd00::#]:1", "192.0.2.1@"), 1100),
    "X-Forwarded-Host and -Proto": Case(forwarded(b"x-forwarded-host", b"x-forwarded-proto"), text("https,"), 2700),
    "Forwarded": Case(forwarded(b"forwarded"), text("for=_#,"), 1700),
    "web identity claims": Case(read_token, token(lambda count: {f"c{n}": n for n in range(count)}), 1200),
    "web identity audiences": Case(read_token, token(lambda count: {"aud": ["a"] * count + ["client"]}), 3600),
    "SSH keys": Case(public_keys, ssh_keys, KEYS_MAX),
    "SSH comments": Case(public_keys, lambda count: "# comment\n" * count + ssh_keys(1), 6400),
    "SSH2 block": Case(public_keys, ssh2_block, 20_000),
    "CORS preflight": Case(preflight, text("x-#,"), 100),
    "Accept": Case(
        lambda data: chosen_format(SimpleNamespace(parameters={}, headers={b"accept": data})),
        text("a/b;q=1,", "@*/*"),
        510,
    ),
    "Swift metadata": Case(
        lambda given: swift_metadata.object_metadata(given, SWIFT, 0),
        lambda count: {b"x-object-meta-%d" % n: b"v" for n in range(count)},
        90,
    ),
    "cookies": Case(lambda data: cookie_value(data.decode(), "b"), text('a="\\x";'), 9000),
    "network filters": Case(filter_no_networks, text("a#&"), 2800),
    "image filters": Case(
        lambda data: image_filters.matching([], QueryParams(data).multi_items()),
        text("a#=&"),
        image_filters.FILTERS_MAX,
    ),
}
"""Valid inputs with as many items as the limit of items or bytes allows."""

BEYOND_THE_LIMIT = {
    "XML elements": Case(lambda data: xml.parse(data, "R"), text("<a/>", "<R>@</R>"), xml.NODES_MAX),
    "lifecycle rules": Case(lifecycle.read_rules, tree("<Rule/>"), 1001),
    "lifecycle actions": Case(lifecycle.read_rules, tree("<Expiration/>", "<Rule><ID/>@</Rule>"), 2),
    "CORS rules": Case(cors.read_rules, tree("<CORSRule/>"), 101),
    "tags": Case(lambda root: tags_in(root, 50), tree(TAG), 51),
    "tag header": Case(lambda data: parse_tag_header(data.decode()), text("k#=v&"), 12),
    "notifications": Case(read_notifications, tree(QUEUE % ""), 101),
    "website": Case(read_website, tree(ROUTING_RULE, WEBSITE), 51),
    "DeleteObjects": Case(parse_delete, tree("<Object><Key>#</Key></Object>"), 1002),
    "POST policy": Case(
        lambda data: post_policy.parse_policy(base64.b64encode(data).decode()), text("[],", '{"conditions":[@[]]}'), 200
    ),
    "Swift manifest": Case(lambda data: parse_manifest(data, SWIFT), text("{},", "[@{}]"), SWIFT.slo_segment_count_max),
    "Swift bulk delete": Case(delete_in_bulk, text("\n\nc/#\n"), SWIFT.bulk_delete_count_max + 1),
    "EC2 parameters": Case(parse_parameters, text("a#=&"), 2001),
    "OpenStack list": Case(lambda given: Fields(given).parts("a"), lambda count: {"a": [{}] * count}, ITEMS_MAX + 1),
    "OpenStack object": Case(settings_of, lambda count: {str(n): "" for n in range(count)}, ITEMS_MAX + 1),
    "SigV4 header": Case(verify_v4, v4_request(";x-amz-#", presigned=False), 998),
    "SigV4 presigned headers": Case(verify_v4, v4_request(";x-amz-#", presigned=True), 1000),
    "aws-chunked trailers": Case(read_trailers, text("a#: v\r\n", "0\r\n@"), 1000),
    "user data brackets": Case(check_user_data, text("[", "#cloud-config\n@"), DEPTH_MAX + 1),
    "user data blocks": Case(check_user_data, text("- ", "#cloud-config\n@"), 2 * DEPTH_MAX),
    "user data values": Case(check_user_data, text("?,", "#cloud-config\na: [@]"), VALUES_MAX // 2),
}
"""Inputs with just too many items."""

REFUSED_AFTER_ONE_PASS = {
    "lifecycle tags": Case(lifecycle.read_rules, tree("<Tag/>", RULE % "<And>@</And>"), 50_000),
    "encryption": Case(encryption.parse, tree("<Rule/>"), 50_000),
    "object lock": Case(object_lock.read_bucket_lock, tree("<Rule/>"), 50_000),
    "ownership": Case(CONFIGURATIONS["BucketOwnershipControls"].read, tree("<Rule/>"), 50_000),
    "ACL document": Case(
        read_acl,
        tree(
            "<Grant><Grantee><ID>#</ID></Grantee><Permission>READ</Permission></Grant>",
            "<AccessControlList>@</AccessControlList>",
        ),
        12_000,
    ),
    "ACL header": Case(lambda data: read_acl(None, {b"x-amz-grant-read": data}), text("id=#,"), 2000),
    "SigV4 mismatch": Case(verify_v4, v4_request(";x-amz-#", presigned=False, header_count=196), 997),
    "SigV4 unsigned headers": Case(verify_v4, v4_request(";#", presigned=False, header_count=196), 997),
    "SigV4 header parts": Case(verify_v4, v4_request(",#=", presigned=False), 2800),
    "SigV2 header": Case(verify_v2, v2_header, 197),
    "SigV2 presigned query": Case(verify_v2, v2_query, 850),
    "SSH keys": Case(lambda data: public_keys(data.decode()), text("ssh-rsa #\n"), 5000),
}
"""Inputs that are read once before they are refused, at about their limit of bytes or elements."""


SLOW = ("user data", "user data lists", "user data values")


def names(cases: dict[str, Case]) -> list[Any]:
    """Tracing the largest inputs takes seconds."""
    slow = {name for name, case in cases.items() if case.count > 20_000 or name in SLOW}
    return [pytest.param(name, marks=[pytest.mark.slow] * (name in slow)) for name in cases]


@pytest.mark.parametrize("name", names(AT_THE_LIMIT))
def test_valid_input_costs_linear_work(name: str) -> None:
    """The largest input is accepted, and costs at most five times a quarter of it."""
    case = AT_THE_LIMIT[name]
    case.parse(case.make(case.count))
    assert case.cost(case.count) <= 5 * case.cost(-(-case.count // 4))


@pytest.mark.parametrize("name", names(BEYOND_THE_LIMIT))
def test_too_many_items_are_refused_unread(name: str) -> None:
    """Four times too many cost no more than just too many."""
    case = BEYOND_THE_LIMIT[name]
    with pytest.raises(REFUSALS):
        case.parse(case.make(case.count))
    assert case.cost(4 * case.count) <= case.cost(case.count)


@pytest.mark.parametrize("name", names(REFUSED_AFTER_ONE_PASS))
def test_invalid_input_costs_linear_work(name: str) -> None:
    """The largest input is refused, and costs at most five times a quarter of it."""
    case = REFUSED_AFTER_ONE_PASS[name]
    with pytest.raises(REFUSALS):
        case.parse(case.make(case.count))
    assert case.cost(case.count) <= 5 * case.cost(case.count // 4)


def test_the_segments_of_nested_manifests_are_collected_in_linear_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each name is hashed a few times, not once for each nested manifest."""

    class Account(str):
        def __hash__(self) -> int:  # in Python, so that it is counted
            return 0

    def large(*names: bytes) -> object:
        listed = (Segment(Account("a"), b"c", name, 1, "etag-1" if name.isdigit() else "etag") for name in names)
        return SimpleNamespace(manifest=Manifest(tuple(listed), owned=False))

    async def read_manifest(_service: None, _call: None, deletion: Any) -> object:
        return large(b"part" + deletion.target.name)

    monkeypatch.setattr(manifest_deletion, "_read_manifest", read_manifest)
    case = Case(
        lambda given: finished(manifest_deletion._collect(None, SimpleNamespace(account="a"), given, None)),
        lambda count: large(*(b"%d" % n for n in range(count))),
        SWIFT.slo_segment_count_max,
    )
    assert case.cost(case.count) <= 5 * case.cost(case.count // 4)


def test_the_items_of_a_manifest_are_counted_before_it_is_decoded() -> None:
    """A document with too many gets 413 although it is no JSON; commas in names do not count."""
    with pytest.raises(SwiftError) as refused:
        parse_manifest(b"[[" + b"[]," * 100_000, SWIFT)
    assert refused.value.status == 413
    assert len(parse_manifest(text(',{"path":"c/\\"' + "," * 1000 + '"}', '[{"path":"c/o"}@]')(999), SWIFT)) == 1000


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("frame", ['<R xmlns="@"><a/></R>', '<R><a xmlns:p="@" p:b=""/></R>'])
def test_a_long_name_space_is_refused(frame: str, encoding: str) -> None:
    """The parser would copy it into every name, whatever the encoding."""
    xml.parse(frame.replace("@", "n" * 128).encode(encoding), "R")
    with pytest.raises(xml.MalformedDocument, match="name space"):
        xml.parse(frame.replace("@", "n" * 129).encode(encoding), "R")


def test_a_long_name_space_in_a_template_is_refused() -> None:
    """Its ova.xml has the same limit."""
    document = '<value xmlns:p="@"><struct><member><name>objects</name><value/></member></struct></value>'
    assert xva._objects(document.replace("@", "n").encode()) == {}
    with pytest.raises(BadImage):
        xva._objects(document.replace("@", "n" * 129).encode())


@pytest.mark.parametrize("presigned", [False, True])
def test_a_signed_header_is_not_copied_many_times(presigned: bool) -> None:
    """Each repetition in SignedHeaders would copy the header into the canonical request. A few are accepted."""
    make = v4_request(";host", presigned=presigned)
    verify_v4(v4_signed(make)(sigv4_claim.REPEATED_HEADERS_MAX))
    with pytest.raises(S3Error, match="SignedHeaders repeats names") as refused:
        sigv4.parse_claim(*make(sigv4_claim.REPEATED_HEADERS_MAX + 1))
    assert refused.value.status == 400


def test_a_trailer_of_blanks_is_refused_without_backtracking() -> None:
    """A pattern that backtracks over the blanks would not end within the test's time limit."""
    decoder = AwsChunkedDecoder(0, False)
    decoder.feed(b"0\r\na:" + b" " * (TRAILER_BYTES_MAX - 3) + b"\x00")
    with pytest.raises(S3Error, match="MalformedTrailerError"):
        decoder.end()
