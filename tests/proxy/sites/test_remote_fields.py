"""What an administrator may enter for a remote."""

import pytest
import trustme

from proxy.sites.remote_fields import FieldInvalid, parse_certificates, parse_keys, parse_region, parse_url


def test_pasted_values_are_normalized():
    """Space, case and the default port don't matter, and AWS's host name gives the region."""
    url = parse_url(" HTTPS://S3.eu-west-1.amazonaws.com:443/\r\n")
    assert (url, parse_region("", url)) == ("https://s3.eu-west-1.amazonaws.com", "eu-west-1")
    assert parse_region(" ", parse_url("http://[::1]:9000")) == "us-east-1"
    assert parse_keys(" a", "b\r\n") == ("a", "b")


@pytest.mark.parametrize(
    ("field", "parse", "arguments"),
    [
        ("url", parse_url, ["https://me:hush@site.example"]),
        ("url", parse_url, ["https://site.example/hush"]),
        ("url", parse_url, ["https://hush.example:99999"]),
        ("region", parse_region, ["hush/+", "https://site.example"]),
        ("ca", parse_certificates, ["hush", "ca.pem"]),
        ("access_key", parse_keys, ["hush" * 300, "b"]),
        ("secret_key", parse_keys, ["a", "hush\nhush"]),
    ],
)
def test_a_refusal_names_the_field_but_not_the_input(field, parse, arguments):
    """The input may be a key."""
    with pytest.raises(FieldInvalid) as refusal:
        parse(*arguments)
    assert refusal.value.field == field
    assert "hush" not in str(refusal.value)


def test_certificates_come_without_a_private_key():
    """Indented lines with CRLF are accepted; a private key and a whole bundle are not."""
    authority = trustme.CA()
    pem = authority.cert_pem.bytes().decode()
    assert parse_certificates(pem.replace("\n", "\r\n  "), "ca.pem") == pem.strip()
    for text, reason in ((pem + authority.private_key_pem.bytes().decode(), "private key"), (pem * 40, "16 KiB")):
        with pytest.raises(FieldInvalid, match=reason):
            parse_certificates(text, "ca.pem")
