"""Bugs that the area must find: at least one for each invariant of the disk service."""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.ring_disks import catalog, election, links, loading, quorum, upkeep, writer
from scheduler.libvirt.ring_disks.checked_files import CheckedFiles
from scheduler.libvirt.ring_disks.cipher import SectorCipher
from scheduler.libvirt.ring_disks.copy import Copy
from scheduler.libvirt.ring_disks.fetching import Fetcher
from scheduler.libvirt.ring_disks.layout import Layout
from scheduler.libvirt.ring_disks.merges import DownwardMerge, Merge, UpwardMerge
from scheduler.libvirt.ring_disks.messages import WRITE, split_key
from scheduler.libvirt.ring_disks.record import Status
from scheduler.libvirt.ring_disks.repair import Outcome, Participants, Repair, Tiers
from scheduler.libvirt.ring_disks.room import Room
from scheduler.libvirt.ring_disks.session import Session
from scheduler.libvirt.ring_disks.spans import Spans
from scheduler.libvirt.ring_disks.stamps import Stamps
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.ring_disks.stream import Stream
from scheduler.libvirt.ring_disks.volume import Volume
from scheduler.libvirt.ring_disks.write_list import WriteList
from tests.sim.area import Canary
from tests.sim.areas.disks.controller import KEY_STEPS
from tests.sim.world import NO_FOCUS, Focus

KILL, POWER, BLACKOUT = "a process is killed", "a machine loses power", "all machines lose power"
EMPTIED = "a directory is emptied"
CUT, SLOW = "a machine is cut off", "a machine's network is slow"
ROT, LOSS, FULL, SLOW_COPY = "copies rot in turn", "a block is lost", "the ring fills up", "one copy is slow"
NO_CHECKSUMS = {"checksums": "never"}
ROTTEN = {"the damage": "sectors", "a sector": "rots"}
CONVERSION = "a conversion is interrupted"
CONVERTS = {"checksums": "always", "encryption": "on request", "key steps": {"encrypt": 5}, "step gap": 1.0}
BLACKOUTS = {"crashes": "all", "power": "fails", "the guest": "is idle"}
LAZY = {"checksums": "always", "lazy disks": True}
BACKUPS = "backups meet crashes"
OFTEN_BACKED_UP = {"checksums": "always", "step gap": 0.5}
LISTS_IN_THE_DARK = {"the crash": "all lose power"}
NO_RESERVE = {"the reserve": "is taken", "deleted first": "the oldest"}


def _replacing(owner: object, attribute: str, wrong: Callable[..., Any]) -> AbstractContextManager[object]:
    real = getattr(owner, attribute)
    function = lambda *arguments, **options: wrong(real, *arguments, **options)  # noqa: E731 - it must bind as a method
    return patch.object(owner, attribute, property(function) if isinstance(real, property) else function)


def _bug(
    name: str,
    seed: int,
    owner: object,
    attribute: str,
    wrong: Callable[..., Any],
    kinds: tuple[str, ...],
    *steps: str,
    request_gap_s: float = 0.08,
    also: Focus = NO_FOCUS,
) -> Canary:
    """Return a bug that the random faults must find. `wrong` replaces a function, and gets the real one first."""
    hosts = "abcd" if "replace_copy" in steps else "abc"
    focus = {
        "hosts": hosts,
        "fault gap": 2.0 if len(kinds) > 1 else 4.0,
        "request gap": request_gap_s,
        "steps": dict.fromkeys(steps or ("find",), 1),
        "episode": "a guest migrates",
        "encryption": "never",
        "lazy disks": False,
        **also,
    }
    replaced = partial(_replacing, owner, attribute, wrong)
    return Canary(name, (seed,), replaced=replaced, kinds=kinds, focus=focus, heal_s=120.0)


def _in_episode(
    name: str, seed: int, owner: object, attribute: str, wrong: Callable[..., Any], episode: str, also: Focus = NO_FOCUS
) -> Canary:
    """Return a bug that one episode must find. The random faults before it are short and harmless."""
    focus = {"busy": 1.0, "checksums": "always", "episode": episode, **also}
    return _bug(name, seed, owner, attribute, wrong, ("a clock jumps",), also=focus)


def _nothing(*arguments: object, **options: object) -> None:
    pass


def _first_answer_counts(real, stream, link):
    real(stream, link)
    while stream._pending and link in stream._current and stream._pending[0][0] <= link.acknowledged:
        stream._pending.popleft()[1](True)


def _promise_in_memory(real, copy, *arguments):
    with patch.object(copy, "_save", partial(setattr, copy, "_header")):
        return real(copy, *arguments)


def _obeys_anybody(real, session, requests):
    if session._copy is not None:
        session._copy.session = session
    return real(session, requests)


def _swaps_at_once(real, record, current):
    return real(real(record, current), current)


def _prefers_old_epochs(real, statuses):
    statuses = list(statuses)
    best = real(replace(each, joined=-each.joined) for each in statuses)
    return best and next(each for each in statuses if each.store == best.store)


async def _no_difference(real, source, target, files):
    return []


async def _top_layer_only(real, source, target, files):
    return [key for key in await real(source, target, files) if split_key(key)[0] // 2 == max(files) // 2]


def _reads_from_learners(real, stream, head, got, index):
    if stream._targets:
        stream._targets[-1].send(head, b"", partial(stream._on_read, head, got, index))
    else:
        real(stream, head, got, index)


def _forgets_stamps(real, copy, *arguments):
    if copy._writer not in ("", arguments[2]):
        copy._stamps.randomize()
    return real(copy, *arguments)


def _marks_without_sync(real, stamps, keys):
    with patch.object(stamps._files, "sync", _nothing):
        real(stamps, keys)


def _overwrites_the_guest(real, repair, target, file, start, data, written, tag):
    real(repair, target, file, start, data, Spans(), tag)


def _reorders_writes(real, session, requests):
    writes = [request for request in requests if request[0] == WRITE]
    order = iter(writes[::-1] if session._hello.store == "b" else writes)
    return real(session, [next(order) if request[0] == WRITE else request for request in requests])


def _keeps_its_layers(real, copy, record, *, joins):
    own = copy.status.record
    real(copy, replace(record, layout=own.layout) if joins and own is not None else record, joins=joins)


def _removes_when_alone(real, copy, answers):
    return real(copy, answers) or (copy.votes and len(answers) == 1)


def _bit_with_data(real, volume, batch):
    with patch.object(volume.stream, "flush", lambda done=_nothing: done(True)):
        real(volume, batch)


def _resends_nothing(real, stream, *arguments):
    stream._log.clear()
    real(stream, *arguments)


def _waits_long(real, links_):
    with patch.object(links, "LAG_S_MAX", 60.0):
        real(links_)


async def _believes_itself(real, writer_):
    pass


async def _scrubs_nothing(real, *arguments):
    return Outcome()


async def _does_nothing(real, *arguments):
    return False


def _asks_the_source_alone(real, party):
    return real(party) if party.target is None else Tiers(*[[party.source, party.target]] * 3)


def _trusts_the_rest(real, layers, file, block):
    data, stored, _ = real(layers, file, block)
    return data, stored, 0


def _keeps_its_open_files(real, store, groups):
    """This is the whole service before it compared paths: its syncs notice nothing either."""
    for copy in store._copies.values():
        copy.require_same_files = copy.files._require_path = _nothing
    real(store, groups | set(store._copies))


def _sees_only_the_map(real, volume, layer, page):
    return volume.maps[layer].get(page, 0)


def _merges_into_a_lazy_layer(real, layout):
    return real(replace(layout, lazy=None))


async def _records_unsent_pages(real, fetcher):
    for page in fetcher._loads:
        fetcher._stored.add(page, page + 1)
    await real(fetcher)


async def _takes_an_outage_for_a_loss(real, fetcher, ask):
    try:
        return await ask()
    except HypervisorError:
        return None if ask.func.__name__ == "page" else await real(fetcher, ask)


async def _sets_bits_at_once(real, merge, copied):
    merge._volume.set_bits(merge._upper, {page: bits for page, bits in copied.items() if bits})
    await real(merge, copied)


async def _frees_at_once(real, merge, copied):
    merge._free(merge._lower, list(copied))
    await real(merge, copied)


def _has_no_list(real, copy):
    raise OSError(errno.ENODATA, "it has no list")


def _ignores_dirty(real, write_list, list_id, dirty, *, is_intact):
    real(write_list, list_id, [], is_intact=is_intact)


def _cleans_without_the_list(real, copy, idle):
    with patch.object(copy._list, "sync", _nothing):
        real(copy, idle)


def _never_flushes_by_itself(real, stream, *arguments):
    stream._window = 1 << 20
    real(stream, *arguments)


def _writes_only_the_slot(real, stamps, index, slots):
    stamps._files.write("stamps", index * 32, slots)


def _stays_refused(real, copy, record, *, joins):
    has_refused = copy._has_refused
    real(copy, record, joins=joins)
    copy._has_refused = has_refused


CANARIES = (
    _bug("one copy's answer acknowledges a write", 5, Stream, "on_replies", _first_answer_counts, (CUT,), "take_over"),
    _bug("a flush syncs nothing", 1, Copy, "flush", _nothing, (BLACKOUT,)),
    _bug("a promise is not stored", 1, Copy, "promise", _promise_in_memory, (KILL, POWER)),
    _bug("a copy obeys an earlier writer", 1, Session, "_apply_all", _obeys_anybody, (CUT, SLOW), "take_over"),
    _bug("a writer goes on after a takeover", 5, writer.Writer, "_require_write_lock", _nothing, (CUT,), "take_over"),
    _bug(
        "a restored copy votes",
        2,
        Status,
        "votes",
        lambda real, status: status.record is not None,
        ("a directory is restored", CUT),
    ),
    _bug("two members change at once", 1, writer, "next_members", _swaps_at_once, (CUT,), "replace_copy"),
    _bug("the source is a copy of an earlier epoch", 1, quorum, "newest", _prefers_old_epochs, (CUT, BLACKOUT)),
    _bug("an election makes no copies equal", 1, election, "differing_regions", _no_difference, (KILL, POWER)),
    _bug("a copy that is behind serves reads", 2, Stream, "_read", _reads_from_learners, (KILL, CUT)),
    _in_episode(
        "a host that missed a takeover serves reads",
        5,
        writer.Writer,
        "confirm",
        _believes_itself,
        "a host misses a takeover",
    ),
    _bug("a handover compares blocks", 2, Copy, "promise", _forgets_stamps, (SLOW,)),
    _bug(
        "a region changes before it is durably marked",
        1,
        Stamps,
        "mark_dirty",
        _marks_without_sync,
        (POWER, BLACKOUT),
        request_gap_s=1.0,
        also={"fault gap": 8.0, "busy": 80.0},
    ),
    _bug("a repair overwrites a newer write", 2, Repair, "_put", _overwrites_the_guest, (EMPTIED, "a disk is slow")),
    _bug("one copy reorders writes", 1, Session, "_apply_all", _reorders_writes, (SLOW,)),
    _bug("a copy that was away misses a snapshot", 1, Copy, "accept", _keeps_its_layers, (KILL, CUT), "snapshot"),
    _bug(
        "a crash keeps the list of changes",
        7,
        Layout,
        "with_written",
        lambda real, layout, blocks: real(layout, blocks or []),
        (KILL,),
        "back_up",
        request_gap_s=0.8,
        also=NO_CHECKSUMS,
    ),
    _bug(
        "a new copy gets no snapshots",
        1,
        writer,
        "differing_regions",
        _top_layer_only,
        (CUT,),
        "snapshot",
        "replace_copy",
    ),
    _bug("a copy that sees no other is deleted", 5, upkeep, "may_remove", _removes_when_alone, (CUT,)),
    _bug(
        "a map's bit does not wait for its data",
        11,
        Volume,
        "_allocate",
        _bit_with_data,
        (POWER, BLACKOUT),
        "snapshot",
        request_gap_s=0.05,
        also={"fault gap": 4.0, "flushes": 3, "step gap": 1.0},
    ),
    _bug("nothing is sent again after an election", 4, Stream, "resume", _resends_nothing, (CUT, POWER)),
    _bug("a silent copy keeps the guest waiting", 4, links.Links, "tick", _waits_long, ("a machine is frozen",)),
    # Damage
    _in_episode("a scrub repairs nothing", 1, Repair, "scrub_page", _scrubs_nothing, ROT, NO_CHECKSUMS),
    _in_episode("a read verifies nothing", 1, CheckedFiles, "_require_intact", _nothing, ROT, ROTTEN),
    _in_episode(
        "a repair spreads rot",
        1,
        Participants,
        "tiers",
        _asks_the_source_alone,
        ROT,
        {**NO_CHECKSUMS, "after the rot": "repair", **ROTTEN},
    ),
    _in_episode(
        "a merge spreads rot",
        5,
        Merge,
        "_prepare_read",
        _does_nothing,
        ROT,
        {**NO_CHECKSUMS, "after the rot": "merge", **ROTTEN},
    ),
    _in_episode(
        "a truncated file stays current",
        1,
        Copy,
        "_layer_sizes",
        lambda real, copy: {},
        ROT,
        {"the damage": "truncation"},
    ),
    _bug(
        "a write of half a block makes rot valid",
        1,
        CheckedFiles,
        "_examine",
        _trusts_the_rest,
        ("sectors rot",),
        also={"checksums": "always", "grain": 1024, "damaged file": ".data", "fault gap": 1.0},
    ),
    _bug(
        "an unreadable stamp fails its copy for good",
        2,
        Stamps,
        "_write",
        _writes_only_the_slot,
        ("sectors become unreadable",),
        also={"damaged file": "stamps"},
    ),
    _in_episode("a lost block is not listed", 1, catalog, "lost_ranges", lambda real, *arguments: (), LOSS),
    _in_episode("a merge forgets that a block is lost", 1, Stream, "lose", _nothing, LOSS, {"after the loss": "merge"}),
    _in_episode(
        "a lost map counts as empty",
        1,
        Volume,
        "_replace_lost_map",
        _does_nothing,
        "a map is lost",
        {"found by": "the guest"},
    ),
    # Keys
    _bug(
        "nothing is encrypted", 1, SectorCipher, "_apply", lambda real, *all_: bytes(all_[-1]), (KILL,), also=CONVERTS
    ),
    _bug(
        "a conversion overwrites a write in flight",
        4,
        Volume,
        "written_sectors",
        _sees_only_the_map,
        (SLOW,),
        request_gap_s=0.02,
        also=CONVERTS,
    ),
    _in_episode(
        "a conversion's bits do not wait for its data",
        8,
        UpwardMerge,
        "_free_copied",
        _sets_bits_at_once,
        CONVERSION,
        BLACKOUTS,
    ),
    _in_episode(
        "a conversion frees before its bits are durable",
        5,
        UpwardMerge,
        "_free_copied",
        _frees_at_once,
        CONVERSION,
        BLACKOUTS,
    ),
    _in_episode(
        "a conversion forgets that a block is lost", 1, Stream, "lose", _nothing, LOSS, {"after the loss": "conversion"}
    ),
    _bug(
        "keys stay under an earlier master key",
        3,
        upkeep,
        "needs_wrapping",
        _nothing,
        (KILL,),
        also={**CONVERTS, "key steps": KEY_STEPS},
    ),
    # Lazy layers
    _bug("an unfetched page reads as zeros", 1, Fetcher, "lacks", _nothing, (KILL,), also=LAZY),
    _bug("an unfetched page is a hole", 1, Fetcher, "next_data", _nothing, (KILL,), "replace", also=LAZY),
    _bug("a lazy layer is merged", 1, Layout, "merges", _merges_into_a_lazy_layer, (KILL,), also=LAZY),
    _bug("a page counts before it arrives", 1, Fetcher, "_record", _records_unsent_pages, (KILL,), also=LAZY),
    _bug("an outage loses pages", 1, Fetcher, "_insist", _takes_an_outage_for_a_loss, (KILL,), also=LAZY),
    # Backups
    _bug("copies list no writes", 2, Copy, "_list_changes", _nothing, (KILL,), "back_up", also=OFTEN_BACKED_UP),
    _in_episode("a crash loses the changed blocks", 1, Copy, "written", _has_no_list, BACKUPS),
    _in_episode(
        "a power cut takes nothing from a list", 1, WriteList, "load", _ignores_dirty, BACKUPS, LISTS_IN_THE_DARK
    ),
    _in_episode(
        "a region is clean before its list is synced",
        1,
        Copy,
        "finish_cleaning",
        _cleans_without_the_list,
        BACKUPS,
        {**LISTS_IN_THE_DARK, "before the crash": "all is idle"},
    ),
    # Directories
    _in_episode(
        "a replaced directory stays current",
        1,
        LocalStore,
        "_read_copies",
        _keeps_its_open_files,
        "drives are changed in turn",
    ),
    _bug(
        "a restore in place stays current",
        1,
        Copy,
        "require_same_files",
        _nothing,
        ("a directory is restored in place",),
        also={"service": "runs"},
    ),
    _in_episode("a chown costs the vote", 1, loading, "has_same_inodes", _nothing, "chown", {"the service": "runs"}),
    _in_episode(
        "a chown costs a comparison",
        1,
        Repair,
        "_has_equal_sums",
        _does_nothing,
        "chown",
        {"the service": "is stopped"},
    ),
    # Space
    _in_episode("guests take the reserve", 1, Copy, "_require_reserve", _nothing, FULL),
    _in_episode("a full ring serves no reads", 1, writer.Writer, "_check_room", _nothing, FULL),
    _in_episode(
        "a merge frees nothing before its end", 2, DownwardMerge, "_free_copied", _does_nothing, FULL, NO_RESERVE
    ),
    _in_episode("a merge has no ballast to drop", 1, Room, "drop_ballast", _nothing, FULL, NO_RESERVE),
    _in_episode("a full ring holds writes that need no room", 1, Copy, "accept", _stays_refused, FULL),
    # Speed
    _in_episode(
        "hard disks get all writes at once",
        1,
        Stream,
        "_send_change",
        _never_flushes_by_itself,
        "hard disks",
        {"flush bytes": 32 << 20},
    ),
    _in_episode(
        "a slow copy stays current", 1, writer.Writer, "_on_flush_timed", _nothing, SLOW_COPY, {"the writer": "stays"}
    ),
    _in_episode(
        "a copy that is too slow to vote is not reported",
        1,
        links.Failures,
        "note_promise",
        _nothing,
        SLOW_COPY,
        {"the writer": "is new"},
    ),
)
