"""Fingerprints as people paste them, and what is trusted as a pool's hosts change."""

from __future__ import annotations

import pytest

from scheduler.drivers.access import KnownHost, KnownHosts, parse_fingerprint

PAIRS = ":".join(["AB"] * 32)


@pytest.mark.parametrize(
    "text",
    ["ab" * 32, PAIRS, f"SHA256 Fingerprint={PAIRS}\n", f"sha256 Fingerprint={PAIRS}\r\n", f"Fingerprint={PAIRS}",
     f"  sha2-256 fingerprint = {PAIRS.lower()} ", PAIRS.replace(":", " "), f"SHA256:{PAIRS}"],
)  # fmt: skip
def test_fingerprints_are_taken_as_openssl_prints_them(text: str) -> None:
    """OpenSSL 1 and 3 label them differently; case and white space do not matter."""
    assert parse_fingerprint(text) == "ab" * 32


@pytest.mark.parametrize(
    ("text", "said"),
    [(f"SHA1 Fingerprint={PAIRS[:59]}", "a SHA-1 fingerprint"), (PAIRS[:59], "a SHA-1"), (PAIRS[:-3], "64 hex"),
     ("", "64 hex"), ("zz" * 32, "64 hex"), (f"serial={PAIRS}", "64 hex")],
)  # fmt: skip
def test_other_texts_get_the_right_command(text: str, said: str) -> None:
    """Without `-sha256` openssl prints SHA-1, which is named as such."""
    with pytest.raises(ValueError, match=f"{said}.*-fingerprint -sha256"):
        parse_fingerprint(text)


def test_a_replaced_certificate_is_no_longer_trusted() -> None:
    """Not even the one that the operator gave; one that the pool never reported stays, and so does a silent host's."""
    given = ("master", "proxy")
    known = KnownHosts().updated("p", [KnownHost("1", "a", "master"), KnownHost("2", "b", "member")], given)
    assert known.trusted(given) == {"master", "member", "proxy"}
    known = known.updated("p", [KnownHost("1", "a", "renewed"), KnownHost("2", "b")], given)
    assert known.trusted(given) == {"renewed", "member", "proxy"}
    assert known.updated("p", [KnownHost("1", "a")], given).trusted(given) == {"renewed", "proxy"}
