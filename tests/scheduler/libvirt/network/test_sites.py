"""The tasks of a namespace."""

import trio
import trio.testing

from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.sites import open_place


def test_a_task_that_fails_ends_only_its_own_place(tmp_path):
    """The agent goes on, and can tell which place it must open again."""

    async def fail():
        raise ValueError

    async def run():
        async with trio.open_nursery() as nursery:
            broken, sound = [await open_place(nursery, Namespace(name), tmp_path / name) for name in "ab"]
            broken.nursery.start_soon(fail)
            await trio.testing.wait_all_tasks_blocked()
            assert (broken.has_ended, sound.has_ended) == (True, False)
            nursery.cancel_scope.cancel()

    trio.run(run)
