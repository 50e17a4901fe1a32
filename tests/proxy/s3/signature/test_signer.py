"""The signer gives the signatures of the examples in the Amazon S3 API Reference, and the verifier accepts its requests."""

import pytest

from proxy.s3.signature.signer import Signer
from proxy.s3.signature.sigv4 import Verifier, parse_claim

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
SIGNER = Signer("examplebucket.s3.amazonaws.com", "us-east-1", "AKIAIOSFODNN7EXAMPLE", SECRET)
NOW_S = 1369353600


def test_the_example_of_a_signed_header() -> None:
    headers = SIGNER.signed_headers("GET", "/test.txt", "", {"range": "bytes=0-9"}, now_s=NOW_S)
    assert headers["authorization"].endswith("=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41")


def test_the_example_of_a_presigned_url() -> None:
    target = SIGNER.presign("GET", "/test.txt", {}, now_s=NOW_S, life_s=86400)
    assert target.endswith("=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404")


@pytest.mark.parametrize("token", ["", "a+token/="])
def test_the_verifier_accepts_blanks_and_tokens(token: str) -> None:
    signer = SIGNER._replace(session_token=token)
    sent = signer.signed_headers("GET", "/a%20b", "x=1", {"x-amz-meta-note": " two \t words "}, now_s=NOW_S)
    assert sent.get("x-amz-security-token", "") == token
    headers = {name.encode(): value.encode() for name, value in sent.items()}
    Verifier().verify(parse_claim(b"x=1", headers), SECRET, "GET", b"/a%20b", b"x=1", headers, NOW_S)


def test_it_shows_no_secret() -> None:
    assert SECRET not in repr(SIGNER)
