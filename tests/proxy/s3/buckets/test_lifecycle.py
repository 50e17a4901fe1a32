"""Lifecycle configurations over S3: what is accepted comes back, what is not understood is refused whole."""

from __future__ import annotations

import pytest

from proxy.s3.app import S3App
from proxy.s3.settings import S3Settings
from proxy.store.policies.policy import StoragePolicy
from ring.layouts import Layout
from storage_node.wire.operations import META_BYTES_MAX
from tests.proxy.s3.client import S3World

ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
STATUS = "<Status>Enabled</Status>"
DAYS = "<Expiration><Days>1</Days></Expiration>"
ALL = "<Filter></Filter>"


def configuration(*rules: str) -> bytes:
    """A document with these rules."""
    return (
        f"<LifecycleConfiguration>{''.join(f'<Rule>{rule}</Rule>' for rule in rules)}</LifecycleConfiguration>".encode()
    )


def transition(storage_class: str, when: str = "<Days>1</Days>", action: str = "Transition") -> str:
    return f"<{action}>{when}<StorageClass>{storage_class}</StorageClass></{action}>"


BOTH = (
    "<Prefix>b</Prefix><Tag><Key>k</Key><Value></Value></Tag><Tag><Key>l</Key><Value>2</Value></Tag>"
    "<ObjectSizeGreaterThan>5</ObjectSizeGreaterThan><ObjectSizeLessThan>9</ObjectSizeLessThan>"
)
VERSIONS = (
    "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration><NoncurrentVersionExpiration>"
    "<NoncurrentDays>3</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>"
)
ACCEPTED = (
    f"<ID>old form</ID><Prefix>a/</Prefix>{STATUS}{DAYS}",
    f"<ID>all</ID>{ALL}<Status>Disabled</Status><Expiration><Date>2030-01-01T00:00:00.000Z</Date></Expiration>",
    f"<ID>empty prefix</ID><Filter><Prefix></Prefix></Filter>{STATUS}{DAYS}",
    f"<ID>tag</ID><Filter><Tag><Key>k</Key><Value>&lt;é</Value></Tag></Filter>{STATUS}{DAYS}",
    f"<ID>large</ID><Filter><ObjectSizeGreaterThan>0</ObjectSizeGreaterThan></Filter>{STATUS}{DAYS}",
    f"<ID>and</ID><Filter><And>{BOTH}</And></Filter>{STATUS}{DAYS}",
    f"<ID>versions</ID>{ALL}{STATUS}{VERSIONS}{ABORT}",
)


async def test_what_is_set_is_shown(world: S3World) -> None:
    """Every form of a rule comes back as it was sent; deleted, there is none."""
    main = world.main
    put = await main("PUT", "/bucket", configuration(*ACCEPTED), query="lifecycle")
    assert (put.status, put.headers["x-amz-transition-default-minimum-object-size"]) == (
        200,
        "all_storage_classes_128K",
    )
    shown = (await main("GET", "/bucket", query="lifecycle")).body.decode()
    for rule in ACCEPTED:
        assert f"<Rule>{rule}</Rule>" in shown
    assert (await main("DELETE", "/bucket", query="lifecycle")).status == 204
    assert (await main("GET", "/bucket", query="lifecycle")).code == "NoSuchLifecycleConfiguration"


async def test_transitions_are_shown_as_they_were_set(world: S3World) -> None:
    """In their order, and with the choice of the minimum size."""
    for storage_class in ("GLACIER", "STANDARD_IA"):
        await world.store.policies.create(StoragePolicy(storage_class, Layout(1, 0), zone_safe=False), storage_class)
    kept = "<NoncurrentDays>0</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions>"
    steps = transition("GLACIER", "<Days>90</Days>") + transition("STANDARD_IA", "<Days>30</Days>")
    old = transition("GLACIER", kept, "NoncurrentVersionTransition")
    rules = (
        f"<ID>a</ID>{ALL}{STATUS}{steps}<Expiration><Days>91</Days></Expiration>{old}",
        f"<ID>b</ID>{ALL}{STATUS}{transition('GLACIER', '<Date>2030-01-01T00:00:00.000Z</Date>')}",
    )
    minimum = {"x-amz-transition-default-minimum-object-size": "varies_by_storage_class"}
    assert (await world.main("PUT", "/bucket", configuration(*rules), query="lifecycle", headers=minimum)).status == 200
    shown = await world.main("GET", "/bucket", query="lifecycle")
    assert "".join(f"<Rule>{rule}</Rule>" for rule in rules) in shown.body.decode()
    assert minimum.items() <= shown.headers.items()


async def test_small_objects_can_be_archived_by_default(world: S3World) -> None:
    """The setting chooses the minimum size only for clients that name none."""
    await world.store.policies.create(StoragePolicy("cold", Layout(1, 0), zone_safe=False), "GLACIER")
    world.main.app = S3App(world.store, world.identity, S3Settings(lifecycle_archives_small_objects=True))
    name, rules = "x-amz-transition-default-minimum-object-size", configuration(ALL + STATUS + transition("GLACIER"))
    for headers in ({}, {name: "all_storage_classes_128K"}):
        await world.main("PUT", "/bucket", rules, query="lifecycle", headers=headers)
        shown = await world.main("GET", "/bucket", query="lifecycle")
        assert shown.headers[name] == headers.get(name, "varies_by_storage_class")


@pytest.mark.parametrize(
    ("rule", "code", "names"),
    [
        (f"{ALL}{STATUS}<Transition><Days>1</Days></Transition>", "MalformedXML", "StorageClass"),
        (f"{ALL}{STATUS}{DAYS}<NoncurrentVersionTransition/>", "MalformedXML", "NoncurrentDays"),
        (ALL + STATUS + transition("TAPE"), "MalformedXML", "TAPE"),
        (ALL + STATUS + transition("GLACIER"), "InvalidStorageClass", "GLACIER"),
        (ALL + STATUS + transition("GLACIER", "<Days>-1</Days>"), "InvalidArgument", "Days"),
        (ALL + STATUS + transition("GLACIER", "<Date>2030-01-01T05:00:00Z</Date>"), "InvalidArgument", "midnight"),
        (ALL + STATUS + transition("STANDARD_IA", "<Days>-1</Days>"), "InvalidArgument", "from 0"),
        (ALL + STATUS + transition("GLACIER") * 2, "InvalidRequest", "different"),
        (ALL + STATUS + transition("GLACIER") + transition("DEEP_ARCHIVE"), "InvalidArgument", "DEEP_ARCHIVE"),
        (ALL + STATUS + transition("GLACIER") + DAYS, "InvalidArgument", "expiration"),
        (ALL + STATUS + transition("GLACIER", "<Date>2030-01-01</Date>") + DAYS, "InvalidRequest", "mix"),
        (f"<Filter><Suffix>x</Suffix></Filter>{STATUS}{DAYS}", "NotImplemented", "Suffix"),
        (f"{STATUS}{DAYS}", "MalformedXML", "Filter"),
        (f"{ALL}<Prefix>a</Prefix>{STATUS}{DAYS}", "MalformedXML", "Filter"),
        (f"{ALL}{ALL}{STATUS}{DAYS}", "MalformedXML", "Filter"),
        (f"<Filter><And></And></Filter>{STATUS}{DAYS}", "MalformedXML", "And"),
        (f"<Filter><Tag><Key>k</Key></Tag></Filter>{STATUS}{DAYS}", "MalformedXML", "Tag"),
        (f"{ALL}<Status>enabled</Status>{DAYS}", "MalformedXML", "Status"),
        (f"{ALL}{STATUS}", "InvalidRequest", "action"),
        (f"{ALL}{STATUS}<Expiration></Expiration>", "MalformedXML", "Days"),
        (f"{ALL}{STATUS}<Expiration><Days>0</Days></Expiration>", "InvalidArgument", "Days"),
        (f"{ALL}{STATUS}<Expiration><Days>-1</Days></Expiration>", "InvalidArgument", "Days"),
        (f"{ALL}{STATUS}<Expiration><Days>1.5</Days></Expiration>", "MalformedXML", "Days"),
        (f"{ALL}{STATUS}<Expiration><Date>2030-01-01T01:00:00Z</Date></Expiration>", "InvalidArgument", "midnight"),
        (f"{ALL}{STATUS}<Expiration><Date>soon</Date></Expiration>", "MalformedXML", "Date"),
        (f"{ALL}{STATUS}<Expiration><Days>1</Days><Date>2030-01-01</Date></Expiration>", "MalformedXML", "one of"),
        (f"<ID>{'x' * 256}</ID>{ALL}{STATUS}{DAYS}", "InvalidArgument", "255"),
        (f"<Filter><ObjectSizeLessThan>1</ObjectSizeLessThan></Filter>{STATUS}{ABORT}", "InvalidRequest", "sizes"),
    ],
)
async def test_a_wrong_rule_refuses_the_whole(world: S3World, rule: str, code: str, names: str) -> None:
    """The error names what is wrong, and the rules of before are still there."""
    good = f"<ID>good</ID>{ALL}{STATUS}{DAYS}"
    assert (await world.main("PUT", "/bucket", configuration(good), query="lifecycle")).status == 200
    refused = await world.main(
        "PUT", "/bucket", configuration(f"<ID>new</ID>{ALL}{STATUS}{DAYS}", rule), query="lifecycle"
    )
    assert refused.code == code
    assert names in (refused.xml.findtext("Message") or "")
    assert (await world.main("GET", "/bucket", query="lifecycle")).texts("Rule/ID") == ["good"]


async def test_how_many_rules_and_names(world: S3World) -> None:
    """1 to 1,000 rules; an id is there once, and one that is missing is made."""
    rule = f"{ALL}{STATUS}{DAYS}"
    for rules, code in (
        ([], "MalformedXML"),
        ([rule] * 1001, "MalformedXML"),
        ([f"<ID>a</ID>{rule}"] * 2, "InvalidArgument"),
    ):
        assert (await world.main("PUT", "/bucket", configuration(*rules), query="lifecycle")).code == code
    many = configuration(f"<ID>rule-1</ID>{rule}", *[rule] * 999)
    assert (await world.main("PUT", "/bucket", many, query="lifecycle")).status == 200
    assert len(set((await world.main("GET", "/bucket", query="lifecycle")).texts("Rule/ID"))) == 1000


async def test_rules_that_do_not_fit_are_refused(world: S3World) -> None:
    """Tags and rules share a container's metadata; the answer says so, and nothing has changed."""
    await world.store.update_container(world.main.user.account, b"bucket", {"meta:x": "y" * (META_BYTES_MAX - 160)})
    rule = f"<ID>good</ID>{ALL}{STATUS}{DAYS}"
    assert (await world.main("PUT", "/bucket", configuration(rule), query="lifecycle")).code == "InvalidRequest"
    assert (await world.main("GET", "/bucket", query="lifecycle")).code == "NoSuchLifecycleConfiguration"


async def test_objects_tell_their_end(world: S3World) -> None:
    """x-amz-expiration on PUT, GET (whole and in part) and HEAD: the earliest rule that the object is in."""
    main, key = world.main, "/bucket/logs/1"
    assert "x-amz-expiration" not in (await main("PUT", key, b"data")).headers
    rules = configuration(
        f"<ID>late</ID>{ALL}{STATUS}<Expiration><Date>2200-01-01T00:00:00Z</Date></Expiration>",
        f"<ID>to be kept/é</ID><Filter><Tag><Key>k</Key><Value>v w</Value></Tag></Filter>{STATUS}"
        "<Expiration><Date>2199-12-31T00:00:00Z</Date></Expiration>",
    )
    assert (await main("PUT", "/bucket", rules, query="lifecycle")).status == 200
    late = 'expiry-date="Wed, 01 Jan 2200 00:00:00 GMT", rule-id="late"'
    tagged = 'expiry-date="Tue, 31 Dec 2199 00:00:00 GMT", rule-id="to%20be%20kept%2F%C3%A9"'
    for headers, expected in (({}, late), ({"x-amz-tagging": "k=v%20w"}, tagged)):
        answers = [await main("PUT", key, b"data", headers), await main("GET", key), await main("HEAD", key)]
        answers.append(await main("GET", key, headers={"range": "bytes=1-2"}))
        assert [answer.headers.get("x-amz-expiration") for answer in answers] == [expected] * 4


async def test_conditions_without_an_and_must_all_hold(world: S3World) -> None:
    """They are stored as an And; two prefixes, or conditions beside an And, are refused."""
    for content, status in (
        (BOTH, 200),
        ("<Prefix>a</Prefix>" * 2, 400),
        (f"<Prefix>a</Prefix><And>{BOTH}</And>", 400),
    ):
        sent = configuration(f"<Filter>{content}</Filter>{STATUS}{DAYS}")
        assert (await world.main("PUT", "/bucket", sent, query="lifecycle")).status == status
    assert f"<And>{BOTH}</And>" in (await world.main("GET", "/bucket", query="lifecycle")).body.decode()
