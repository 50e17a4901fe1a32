"""Key pairs: a project's SSH public keys, by name."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from scheduler import references
from scheduler.errors import RequestError
from scheduler.first_boot import certificates, keys
from scheduler.lifecycle.operations import TransactionContext, check_name
from scheduler.records import store
from scheduler.records.first_boot import KeyPairRecord
from scheduler.service.service import Context, InProject, Request


@dataclass(frozen=True)
class CreateKeyPair(InProject[KeyPairRecord]):
    """Store a public key. `scheduler.first_boot.keys.generate` makes one for a caller who has none."""

    action: ClassVar[str] = "keypair.create"
    public_key: str = field(repr=False)
    verbatim: bool = False
    """Keep the white space of an OpenSSH line, for clients that compare it with what they sent."""
    x509: bool = False
    """`public_key` is a certificate; see `scheduler.first_boot.certificates`."""

    async def perform(self, context: Context) -> KeyPairRecord:
        check_name("key pair", self.name)
        check_name("project", self.project)
        key, *more = keys.public_keys(certificates.ssh_key_of(self.public_key) if self.x509 else self.public_key)
        if more:
            raise RequestError(f"a key pair has one public key, but {len(more) + 1} were given; create one for each")

        def work(transaction: TransactionContext) -> KeyPairRecord:
            text = self.public_key if self.verbatim and self.public_key.split() == key.line.split() else key.line
            pair = KeyPairRecord(
                transaction.new_id(),
                self.name,
                self.project,
                text,
                key.fingerprint,
                transaction.now_s,
                certificate=self.public_key if self.x509 else "",
                creator=context.caller.user,
            )
            store.add(transaction.connection, pair)
            return pair

        return await context.controller.request(work)


@dataclass(frozen=True)
class ListKeyPairs(Request[tuple[KeyPairRecord, ...]]):
    """All, or those of a project."""

    action: ClassVar[str] = "keypair.list"
    project: str = ""

    async def perform(self, context: Context) -> tuple[KeyPairRecord, ...]:
        return context.visible("keypair", await context.controller.records(KeyPairRecord, self.project))


@dataclass(frozen=True)
class ShowKeyPair(InProject[KeyPairRecord]):
    """One."""

    action: ClassVar[str] = "keypair.show"

    async def perform(self, context: Context) -> KeyPairRecord:
        return await context.controller.read(lambda c: references.owned(c, KeyPairRecord, self.name, self.project))


@dataclass(frozen=True)
class DeleteKeyPair(InProject[KeyPairRecord]):
    """Servers that were given the key keep it."""

    action: ClassVar[str] = "keypair.delete"

    async def perform(self, context: Context) -> KeyPairRecord:
        def work(transaction: TransactionContext) -> KeyPairRecord:
            pair = references.owned(transaction.connection, KeyPairRecord, self.name, self.project)
            store.remove(transaction.connection, KeyPairRecord, pair.id)
            return pair

        return await context.controller.request(work)
