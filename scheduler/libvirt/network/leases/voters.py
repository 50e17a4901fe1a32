"""Whose votes a lease needs while hosts join and leave. Pure.

Problem: a new list of hosts reaches each host at another time, and a restored database can bring an old list back.
A majority of one list need not meet a majority of another.

Idea: a host needs its votes in every list that it has had (joint consensus, as in Raft). It drops the earlier lists when all
hosts of the present one have agreed to it. Waiting for all costs little, since the old lists go on working meanwhile.
It needs no leader and no numbering of lists.

Invariant: any two hosts that may hold leases have a group in common, provided that a host that was fenced is really off.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, replace

from scheduler.libvirt.network.leases.messages import Vote, digest


@dataclass(frozen=True, slots=True)
class History:
    """What a host keeps of its voters across boots."""

    groups: frozenset[frozenset[str]] = frozenset()
    is_informed: bool = False
    """False for a new host. The others may use groups that it has not heard of, so it takes no lease."""
    fenced_boot: str = ""
    """See `Peer.fenced_boot`."""


class Voters:
    """One host's view. Store `history` before sending anything."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.members: frozenset[str] = frozenset()
        """The voters in the plan."""
        self.digest = 0
        self.is_settled = False
        """Whether all members have agreed to the list in this run of the agent."""
        self._agreeing: set[str] = set()
        self._was_settled = False

    @property
    def groups(self) -> frozenset[frozenset[str]]:
        """The lists in each of which a lease needs its votes."""
        return self.history.groups

    def change(self, members: frozenset[str], fenced_boot: str) -> bool:
        """Follow the plan. If it returns True, votes for earlier rounds must not be passed to `hear`."""
        if fenced_boot != self.history.fenced_boot:
            # The others have gone on without this host, so it starts as a new one.
            self.history = History(fenced_boot=fenced_boot)
            self._was_settled = False
        elif members == self.members:
            return False
        self.members = members
        self.digest = digest(" ".join(sorted(members)).encode())
        self.history = replace(self.history, groups=self.groups | {members})
        self.is_settled = False
        self._agreeing = set()
        return True

    def hear(self, vote: Vote) -> None:
        """Learn from a member's vote, before it is counted."""
        if self.is_settled:
            return
        if not self._was_settled:
            is_informed = self.history.is_informed or vote.is_informed
            self.history = replace(self.history, groups=self.groups.union(vote.groups), is_informed=is_informed)
        if vote.agreed == self.digest:
            self._agreeing.add(vote.host)
        if self._agreeing >= self.members:
            self.history = replace(self.history, groups=frozenset({self.members}), is_informed=True)
            self.is_settled = self._was_settled = True

    def can_limit(self, holder: str, hosts: Set[str]) -> bool:
        """Whether they are enough to give an endless lease an end: half of the members, if only its holder has not agreed.

        It cannot agree before, and the earlier groups may have lost too many hosts to renew anything.
        """
        return self._agreeing >= self.members - {holder} and 2 * len(self.members & hosts) >= len(self.members)

    def can_give(self, hosts: Set[str]) -> bool:
        """Whether these hosts are enough to take a lease: a majority of each group."""
        return self.history.is_informed and all(2 * len(group & hosts) > len(group) for group in self.groups)

    def can_renew(self, hosts: Set[str]) -> bool:
        """Whether they are enough to keep one: half of each group, so that no majority is left for another host."""
        return self.history.is_informed and all(2 * len(group & hosts) >= len(group) for group in self.groups)
