"""Which URLs and addresses an allow list admits. Nothing here opens a connection."""

import pytest

from scheduler.images.allow_list import AllowList

LIST = AllowList.parse(["https://a.example/pub/", "https://*.cdn.example", "http://10.0.0.7:8000", "10.1.0.0/16"])


@pytest.mark.parametrize(
    "url", ["https://a.example/pub/x?sig=../1", "https://A.example:443/pub", "https://x.y.cdn.example/a%20b..c"]
)
def test_a_url_below_a_prefix_is_admitted(url: str) -> None:
    """Whatever its query, the case of its host, or the spelling of its port."""
    assert LIST.admits_url(url)


@pytest.mark.parametrize(
    "url",
    [
        *(f"https://a.example/{path}" for path in ("", "public", "pub/../x", "pub/%2E%2e/x", "pub/..;/x", "pub/\\x")),
        *(f"https://a.example/pub/{path}" for path in ("%252e%252e/x", "..", "x\ny", "ä", "x" * 4096)),
        *(f"https://{host}/pub/x" for host in ("a.example.org", "a.example:444", "a.example@b.example", "u@a.example")),
        *(f"https://{host}/" for host in ("cdn.example", "xcdn.example", "*.cdn.example", "x.cdn.example:99999", "[")),
        "http://a.example/pub/x",
        "ftp://a.example/pub/x",
    ],
)
def test_any_other_url_is_refused(url: str) -> None:
    """Other schemes, hosts, ports and folders, and paths that may climb out."""
    assert not LIST.admits_url(url)


def test_an_address_is_public_or_listed() -> None:
    """An address in a prefix admits only URLs that spell it out, not names that resolve to it."""
    assert LIST.admits_address("10.0.0.7", 8000, "10.0.0.7")
    for address in ("8.8.8.8", "2600::1", "10.1.2.3"):
        assert LIST.admits_address("a.example", 443, address)
    internal = "10.0.0.7 127.0.0.1 0.0.0.0 169.254.0.1 100.64.0.1 224.0.0.1 ::1 fd00::1 fe80::1%lo"
    for address in (*internal.split(), "::ffff:10.0.0.7", "64:ff9b::a00:7", "2002:a00:7::"):
        assert not LIST.admits_address("a.example", 443, address), address
    anywhere = AllowList.parse(["https://*"])
    assert anywhere.admits_url("https://10.0.0.7/x")
    assert not anywhere.admits_address("10.0.0.7", 443, "10.0.0.7")


@pytest.mark.parametrize("entry", ["a.example", "ftp://a.example", "https://a.example/?x", "https://a*.example", ""])
def test_a_malformed_entry_is_refused(entry: str) -> None:
    """So the controller does not start with a list that means something else."""
    with pytest.raises(ValueError, match="neither a URL prefix"):
        AllowList.parse([entry])
