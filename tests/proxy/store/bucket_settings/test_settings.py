"""Container settings out of metadata."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from proxy.store.bucket_settings.cors import RULES, rules_of
from proxy.store.bucket_settings.settings import PUBLIC_ACCESS_BLOCK, READ_ACL, WRITE_ACL, ContainerSettings, parse
from proxy.store.model import ContainerInfo


def settings_of(metadata) -> ContainerSettings:
    """The settings of a container created at 7 whose metadata changed at 9."""
    return parse("AUTH_a", b"c", ContainerInfo(7, 0, 0, metadata, meta_timestamp=9))


def test_each_setting_is_found() -> None:
    """ACLs without what the public access block takes out, CORS rules, signing keys."""
    assert settings_of({}) == ContainerSettings("AUTH_a", b"c", 7, 9)
    metadata = {
        READ_ACL: ".r:*,.rlistings,*:*,art:bob",
        WRITE_ACL: "art",
        "meta:access-control-allow-origin": "http://a http://b",
        "meta:access-control-max-age": "5",
        "meta:access-control-expose-headers": "X-One x-two",
        "meta:temp-url-key-2": "ö",
        "meta:colour": "blue",
    }
    cors = rules_of(metadata)
    assert [rule.origins for rule in cors] == [("http://a", "http://b")]
    parsed = settings_of(metadata)
    assert parsed == ContainerSettings("AUTH_a", b"c", 7, 9, metadata[READ_ACL], "art", cors, ("ö".encode(),))
    assert settings_of(metadata | {PUBLIC_ACCESS_BLOCK: "0100"}).read_acl == "art:bob"


NAMES = st.sampled_from(
    [READ_ACL, WRITE_ACL, PUBLIC_ACCESS_BLOCK, RULES, "meta:access-control-allow-origin", "meta:temp-url-key"]
)


@given(st.dictionaries(NAMES, st.text(max_size=20)))
def test_whatever_was_stored_parses(metadata) -> None:
    """Damaged metadata makes settings, not errors."""
    assert settings_of(metadata).created == 7
