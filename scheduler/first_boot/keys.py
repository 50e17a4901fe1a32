"""SSH public keys: read as people have them, checked, and written as OpenSSH lines.

Problem: a key that was cut off while being copied gives a server that nobody can log in to, and nothing says why.

Idea: every key is decoded before it is accepted. OpenSSH lines and RFC 4716 blocks (PuTTYgen's "Save public key") are read.

Invariant: no message repeats the input, which may be a private key given by mistake.
"""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass
from typing import Final

from scheduler.errors import RequestError

KEYS_MAX: Final = 64
TEXT_BYTES_MAX: Final = 64 << 10
KEY_TYPES: Final = (
    "ssh-ed25519",
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
)
_RFC4716_BEGIN: Final = "---- BEGIN SSH2 PUBLIC KEY ----"
_RFC4716_BLOCK: Final = re.compile(rf"(?ms)^[ \t]*+{_RFC4716_BEGIN}.*?(?:---- END SSH2 PUBLIC KEY ----|\Z)")
_GLUED_KEY: Final = re.compile(rf"(?:{'|'.join(map(re.escape, KEY_TYPES))}) AAAA")
_PRIVATE: Final = re.compile(r"PRIVATE KEY ?--|PuTTY-User-Key-File")


@dataclass(frozen=True, slots=True)
class PublicKey:
    """`line` is for `authorized_keys`; `fingerprint` is what `ssh-keygen -l` prints."""

    line: str
    fingerprint: str


def public_keys(text: str) -> tuple[PublicKey, ...]:
    """The keys in a text, at least one. Blank lines and comments are skipped. RequestError."""
    if len(text) > TEXT_BYTES_MAX:
        raise RequestError(f"the SSH keys are longer than {TEXT_BYTES_MAX >> 10} KiB")
    if _PRIVATE.search(text):
        raise RequestError("this is a private key; give the public key, usually in the file that ends in .pub")
    text = _RFC4716_BLOCK.sub(lambda block: _from_rfc4716(block[0]), text.removeprefix("\ufeff"))
    lines = [(number, line.strip()) for number, line in enumerate(text.splitlines(), 1)]
    lines = [(number, line) for number, line in lines if line and not line.startswith("#")]
    if len({words[1] for _, line in lines if len(words := line.split()) > 1 and words[0] in KEY_TYPES}) > KEYS_MAX:
        raise RequestError(f"there are more than {KEYS_MAX} SSH keys; a server takes at most {KEYS_MAX}")
    keys = [_from_line(line, f"line {number}") for number, line in lines]
    if not keys:
        raise RequestError("the SSH public key is empty")
    return tuple(keys)


def keys_of_new_pair(text: str) -> tuple[PublicKey, ...]:
    """Parse the keys like `public_keys`, and check that the text may be stored as it is. Raises RequestError."""
    found = public_keys(text)
    if not "".join(text.removeprefix("\ufeff").split()).isprintable():
        raise RequestError("a comment among the SSH keys has control characters")
    if any(len(_GLUED_KEY.findall(key.line)) > 1 for key in found):
        raise RequestError("two SSH keys are on one line, where the second would be a comment; put each on its own")
    return found


def generate(comment: str, *, rsa: bool = False) -> tuple[PublicKey, str]:
    """A new Ed25519 or RSA key: its public half, and its private half as a file for `ssh -i`. RSA can take a second."""
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.asymmetric.rsa import generate_private_key

    key = generate_private_key(65537, 3072) if rsa else Ed25519PrivateKey.generate()
    form = serialization.PrivateFormat.TraditionalOpenSSL if rsa else serialization.PrivateFormat.OpenSSH
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    private = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    return _from_line(f"{public.decode()} {comment}", "the key's name"), private.decode()


def _from_line(line: str, where: str) -> PublicKey:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization

    words = line.split()
    if len(words) < 2 or words[0] not in KEY_TYPES:
        raise RequestError(
            f"{where} is not an SSH public key: expected `TYPE KEY [COMMENT]` with an Ed25519, RSA or ECDSA key"
        )
    try:
        blob = base64.b64decode(words[1], validate=True)
        serialization.load_ssh_public_key(" ".join(words[:2]).encode())
    except (ValueError, UnsupportedAlgorithm, NotImplementedError):
        raise RequestError(f"the {words[0]} key in {where} is damaged or cut off; copy it again, as one line") from None
    if not "".join(words).isprintable():
        raise RequestError(f"the key's comment in {where} has control characters")
    digest = base64.b64encode(hashlib.sha256(blob).digest()).decode().rstrip("=")
    return PublicKey(" ".join(words), f"SHA256:{digest}")


def _from_rfc4716(text: str) -> str:
    """Convert an RFC 4716 key to its OpenSSH line, followed by blank lines so that later lines keep their numbers.

    Headers have a colon and are continued by a backslash. The key's type is the first string of its body.
    """
    lines = [line.strip() for line in re.sub(r"\\\r?\n", "", text).splitlines()]
    body = "".join(line for line in lines if ":" not in line and not line.startswith("----"))
    try:
        blob = base64.b64decode(body, validate=True)
        kind = blob[4 : 4 + int.from_bytes(blob[:4], "big")].decode("ascii")
    except ValueError:
        raise RequestError("the SSH2 public key is damaged or cut off; export it again") from None
    return _from_line(f"{kind} {body}", "the SSH2 block").line + "\n" * text.count("\n")
