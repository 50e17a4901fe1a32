"""Two nodes bring their lists and keys level: both ends of that request, and of the question whether a node is listed.

The caller sends a digest. If the other node's differs, it answers with its offer. If the caller then has more, it sends its
own. So nodes that agree exchange a few bytes.

Invariant: an offer is made after the handshake, for the certificate that the other end has proved, by the list of that
moment.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any, Final, Protocol

import trio

from ringstead.errors import RingsteadError
from ringstead.node.certificates import fingerprint
from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.knowledge import Offer
from ringstead.node.record import Record
from ringstead.settings.node_list import Address

EXCHANGE: Final = "keys"
STANDING: Final = "standing"
ANSWER_S_MAX: Final = 5.0
FAILURES: Final = (RingsteadError, KeyError, TypeError, ValueError)
"""What another node, or the way to it, can cause."""

Request = Mapping[str, Any]


class Caller(Protocol):
    """The way to other nodes' agents."""

    async def ask(self, address: Address, build: Callable[[str], Request], *, as_member: bool) -> tuple[str, Request]:
        """Send what `build` makes of the agent's certificate, and return that certificate and the answer.

        A member shows its own certificate, and talks only to agents that its list trusts. Otherwise neither is checked.
        Raises RingsteadError.
        """
        ...


@dataclass(frozen=True)
class Standing:
    """What a node tells anybody about one node number. None of it is secret."""

    certificate: str
    """The answering node's own."""
    is_closed: bool = False
    fingerprint: str = ""
    """Of the certificate in the entry that was asked for; empty if there is none."""
    serial: int = 0
    is_shut_out: bool = False
    has_left: bool = False
    """Whether the cluster's record has removed that node."""


async def for_each(work: Callable[[int], Awaitable[None]], numbers: Iterable[int]) -> None:
    """Do the work for all these nodes side by side. If this node's files fail, raise the first error, and no group."""
    errors: list[Exception] = []

    async def attempt(number: int) -> None:
        try:
            await work(number)
        except (OSError, RingsteadError) as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for number in numbers:
            nursery.start_soon(attempt, number)
    if errors:
        raise errors[0]


class Exchange:
    """One process's part. Errors of this node's own files are raised as OSError."""

    def __init__(self, files: KeyFiles, caller: Caller) -> None:
        self.files = files
        self._caller = caller

    async def with_all(self, numbers: Iterable[int] | None = None, within_s: float = ANSWER_S_MAX) -> dict[int, Offer]:
        """Exchange with these nodes, or all, side by side. Returns what those have now that answered with a listed key."""
        met: dict[int, Offer] = {}

        async def meet(number: int) -> None:
            with suppress(*FAILURES), trio.move_on_after(within_s):
                peer, offer = await self._with_node(number)
                if self.files.read().nodes.certificates.get(number) == peer:
                    met[number] = offer

        await for_each(meet, self.files.read().others if numbers is None else numbers)
        return met

    async def until_level(self) -> dict[int, Offer]:
        """Exchange with all nodes like `with_all`, and again if one of them had news that the others must get."""
        for _ in range(3):
            before = self.files.read()
            met = await self.with_all()
            if self.files.read() == before:
                break
        return met

    async def _with_node(self, number: int) -> tuple[str, Offer]:
        address = self.files.read().nodes.addresses[number]
        peer, theirs = await self._tell(address, with_offer=False)
        if self.files.read().offer(peer).digest != theirs.digest:
            peer, theirs = await self._tell(address, with_offer=True)
        return peer, theirs

    async def _tell(self, address: Address, *, with_offer: bool) -> tuple[str, Offer]:
        """Send one request, and take what the answer has. Returns the agent's certificate and its offer."""
        offered: list[Offer] = []

        def build(peer: str) -> Request:
            offer = self.files.read().offer(peer)
            offered.append(offer)
            return {"do": EXCHANGE, "digest": offer.digest, "offer": offer.as_plain() if with_offer else None}

        peer, answer = await self._caller.ask(address, build, as_member=True)
        if answer["offer"] is None:
            return peer, offered[0]
        theirs = Offer.of(answer["offer"])
        self.files.change(lambda known: known.taking(theirs, peer))
        return peer, theirs

    async def introduce(self, number: int, is_node: Callable[[str], bool]) -> None:
        """Tell a node that takes strangers who this one is, so that the two can exchange. Raises RingsteadError.

        `is_node` checks the certificate that it shows.
        """
        known = self.files.read()
        offer = Offer(known.nodes.only((known.number, number)))

        def build(peer: str) -> Request:
            if not is_node(peer):
                raise RingsteadError("another machine answers at its address")
            return {"do": EXCHANGE, "digest": b"", "offer": offer.as_plain()}

        with trio.move_on_after(ANSWER_S_MAX):
            await self._caller.ask(known.nodes.addresses[number], build, as_member=False)

    def answer(self, request: Request, peer: str) -> Request:
        """Answer a member's exchange. Only a node with a list asks, so this one may begin its own. Raises FAILURES."""
        self.files.begin_list()
        if request["offer"] is not None:
            theirs = Offer.of(request["offer"])
            self.files.change(lambda known: known.taking(theirs, peer))
        offer = self.files.read().offer(peer)
        return {"offer": None if offer.digest == request["digest"] else offer.as_plain()}

    async def ask_standing(
        self, address: Address, number: int, within_s: float = ANSWER_S_MAX
    ) -> tuple[str, Standing] | None:
        """Ask an agent about a node number, as a stranger. Returns its certificate and answer; None if it gives none."""
        with suppress(*FAILURES), trio.move_on_after(within_s):
            peer, answer = await self._caller.ask(
                address, lambda _: {"do": STANDING, "number": number}, as_member=False
            )
            return peer, Standing(**{name: answer[name] for name in Standing.__dataclass_fields__})
        return None

    def answer_standing(self, request: Request, record: Record | None) -> Request:
        """Answer the question of `ask_standing`. `record` is the last confirmed one, if any. Raises FAILURES."""
        number, known = int(request["number"]), self.files.find()
        if known is None:
            return asdict(Standing(self.files.tls.own_certificate()))
        entry = known.nodes.entries.get(number)
        if entry is None:
            return asdict(Standing(known.certificate, known.nodes.is_closed))
        is_removed = record is not None and number < record.next_number and record.numbered(number) is None
        return asdict(
            Standing(
                known.certificate,
                known.nodes.is_closed,
                entry.certificate and fingerprint(entry.certificate),
                entry.serial,
                entry.is_shut_out,
                is_removed and entry.is_shut_out,
            )
        )
