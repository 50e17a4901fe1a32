"""Seals the values of a stack's resources. Each long text is stored once for the whole stack.

Problem: a file that fifteen resources use is in each one's properties, and often in its attributes and data too. And each
step of a resource writes its row again.

Idea: from data format 5 on, a long text gets a row of its own among the stack's sources, under a keyed digest of its
content. A value has a marker in its place. The column lists its texts in the clear, so finding unused ones needs no key:

    MAGIC   COUNT (4 bytes)   COUNT digests (20 bytes each)   the sealed JSON, which authenticates the digests

A column without long texts is sealed JSON alone, as in earlier formats. Rejected: compression, which takes longer than
all else, and still leaves a copy for each resource.

Invariant: texts are added in the transaction that writes their column, and are dropped in one that has read all columns.
Both have locked the root stack.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from sqlalchemy import Connection, select

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records import store
from scheduler.records.applications.stacks import StackResourceRecord, StackSourceRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.stacks.hot.pacing import pace
from scheduler.stacks.hot.sizes import Size, json_pieces, size_of

TEXT_PREFIX: Final = "text-"
"""Begins the id of a text's row. That of a source is a UUID."""
_MAGIC: Final = b"stack texts\x01"
"""As long as the random nonce with which any other column begins. The last byte is the version."""
_COUNT_BYTES: Final = 4
_DIGEST_BYTES: Final = 20
_MARKER: Final = "\0"
"""Followed by a text's index. A string that begins with it gets a second one."""
_SOURCES: Final = store.TABLES[StackSourceRecord]
_RESOURCES: Final = store.TABLES[StackResourceRecord]


@dataclass(frozen=True, slots=True)
class Sealed:
    """A column, and by id the texts that it needs. `size` leaves their characters out."""

    column: bytes = field(repr=False)
    texts: Mapping[str, str] = field(repr=False)
    size: Size


class Sealer:
    """Seals and stores the columns of one root stack."""

    def __init__(self, secrets: PoolSecrets, root_id: str) -> None:
        self._secrets = secrets
        self._root_id = root_id
        self._ids: dict[str, str] = {}
        self._keys_of_ids = secrets.keys()

    def measure(self, value: object, *, shares_texts: bool) -> tuple[Size, dict[str, str]]:
        """Return the `size` and the `texts` that sealing a value gives."""
        long_texts: dict[str, None] = {}
        size = size_of(value, long_texts if shares_texts else None)
        if long_texts and (keys := self._secrets.keys()) != self._keys_of_ids:
            # An id of an earlier cluster key would lead to a row that this key has sealed.
            self._ids = {}
            self._keys_of_ids = keys
        return size, {self._id_of(text): text for text in long_texts}

    def seal(self, place: str, value: object, *, shares_texts: bool) -> Sealed:
        """Seal a JSON value. `place` names its column and row. Share texts only from data format 5 on."""
        size, texts = self.measure(value, shares_texts=shares_texts)
        if texts:
            value = _with_markers(value, {text: index for index, text in enumerate(texts.values())})
        clear = b"".join(json_pieces(value))
        return Sealed(_seal(self._secrets, place, list(texts), clear), texts, size)

    def store_texts(self, connection: Connection, texts: Mapping[str, str]) -> None:
        """Store those of these shared texts that the stack lacks. Call it in the transaction that writes their columns."""
        if not texts:
            return
        present = set(_stored_ids(connection, self._root_id))
        for text_id, text in texts.items():
            if text_id not in present:
                sealed = self._secrets.seal_bytes(f"stack {text_id}", text.encode(errors="surrogatepass"))
                store.add(connection, StackSourceRecord(text_id, self._root_id, sealed))

    def _id_of(self, text: str) -> str:
        """Return the id of a shared text's row: a keyed digest of the root stack's id and the text."""
        if text not in self._ids:
            pace(len(text))
            content = f"text of {self._root_id} ".encode() + text.encode(errors="surrogatepass")
            self._ids[text] = TEXT_PREFIX + self._secrets.digest_bytes(content)
        return self._ids[text]


class Opener:
    """Opens columns that were read in this transaction, also after its end. They share their texts in memory too."""

    def __init__(self, connection: Connection, secrets: PoolSecrets, columns: Iterable[bytes | None]) -> None:
        """Read the shared texts that these columns use.

        Raises ServiceError if an operation has dropped a text meanwhile, as it can with PostgreSQL.
        """
        wanted = sorted({text_id for column in columns for text_id in _split(column or b"")[0]})
        found = store.find_all(connection, StackSourceRecord, wanted) if wanted else []
        if len(found) < len(wanted):
            raise ServiceError(ErrorKind.BUSY, "the stack has changed while it was read; try again")
        self._secrets = secrets
        self._sealed = {each.id: each.sealed for each in found}
        self._texts: dict[str, str] = {}

    def open(self, place: str, column: bytes | None) -> Any:
        """Return what was sealed, or an empty map for an empty column. Raises SecretUnreadable."""
        if not column:
            return {}
        pace(len(column) * 4)
        ids, value = _open(self._secrets, place, column)
        return _with_texts(value, [self._text(each) for each in ids]) if ids else value

    def _text(self, text_id: str) -> str:
        """Return a shared text. It is unsealed on first use."""
        if text_id not in self._texts:
            pace(len(self._sealed[text_id]))
            clear = self._secrets.open_bytes(f"stack {text_id}", self._sealed[text_id])
            self._texts[text_id] = clear.decode(errors="surrogatepass")
            del self._sealed[text_id]
        return self._texts[text_id]


def with_changes(secrets: PoolSecrets, place: str, column: bytes | None, changes: Mapping[str, Any]) -> bytes:
    """Return a sealed map with some keys changed. The column keeps its format and its texts."""
    ids, value = _open(secrets, place, column) if column else ([], {})
    value.update(_with_markers(dict(changes), {}) if ids else changes)
    return _seal(secrets, place, ids, json.dumps(value).encode())


def drop_unused_texts(connection: Connection, root_id: str) -> None:
    """Delete the texts that no resource uses. The caller has locked the root stack."""
    unused = set(_stored_ids(connection, root_id))
    if not unused:
        return
    query = select(_RESOURCES.c.sealed, _RESOURCES.c.sealed_data).where(_RESOURCES.c.root_id == root_id)
    for row in connection.execute(query):
        for column in row:
            unused.difference_update(_split(column or b"")[0])
    for text_id in sorted(unused):
        store.remove(connection, StackSourceRecord, text_id)


def _stored_ids(connection: Connection, root_id: str) -> Iterable[str]:
    """Return the ids of the shared texts that a root stack has stored."""
    query = select(_SOURCES.c.id).where(_SOURCES.c.root_id == root_id, _SOURCES.c.id.startswith(TEXT_PREFIX))
    return connection.scalars(query)


def _seal(secrets: PoolSecrets, place: str, ids: list[str], clear: bytes) -> bytes:
    """Return the column for the JSON in `clear`: sealed, and after a header with the `ids` of its texts if it has any."""
    sealed = secrets.seal_bytes(place, clear, ids)
    if not ids:
        return sealed
    digests = b"".join(bytes.fromhex(each.removeprefix(TEXT_PREFIX)) for each in ids)
    return _MAGIC + len(ids).to_bytes(_COUNT_BYTES) + digests + sealed


def _open(secrets: PoolSecrets, place: str, column: bytes) -> tuple[list[str], Any]:
    """Return the ids of a column's texts, and its unsealed value, which still has the markers."""
    ids, start = _split(column)
    return ids, json.loads(secrets.open_bytes(place, column[start:], ids))


def _split(column: bytes) -> tuple[list[str], int]:
    """Return the ids of a column's texts, and where its sealed JSON begins."""
    if not column.startswith(_MAGIC):
        return [], 0
    first = len(_MAGIC) + _COUNT_BYTES
    count = int.from_bytes(column[len(_MAGIC) : first])
    end = min(first + count * _DIGEST_BYTES, len(column))
    ids = [TEXT_PREFIX + column[at : at + _DIGEST_BYTES].hex() for at in range(first, end, _DIGEST_BYTES)]
    return ids, end


def _with_markers(value: Any, indexes: Mapping[str, int]) -> Any:
    """Return a copy of a JSON value with a marker in place of each text in `indexes`. Strings like markers are escaped."""
    if isinstance(value, str):
        if value in indexes:
            return f"{_MARKER}{indexes[value]}"
        return _MARKER + value if value.startswith(_MARKER) else value
    pace()
    if isinstance(value, dict):
        return {key: _with_markers(each, indexes) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_with_markers(each, indexes) for each in value]
    return value


def _with_texts(value: Any, texts: list[str]) -> Any:
    """Return a copy of a JSON value with the texts in place of their markers. It undoes `_with_markers`."""
    if isinstance(value, str):
        if not value.startswith(_MARKER):
            return value
        rest = value.removeprefix(_MARKER)
        return rest if rest.startswith(_MARKER) else texts[int(rest)]
    pace()
    if isinstance(value, dict):
        return {key: _with_texts(each, texts) for key, each in value.items()}
    if isinstance(value, list):
        return [_with_texts(each, texts) for each in value]
    return value
