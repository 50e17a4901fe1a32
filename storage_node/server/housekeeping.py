"""Drives a device's background work (checkpoints, compaction) in slices, beside its commits.

A step takes about a millisecond of the process's one thread. After each the task rests for as long as REST times what the
step took, so that background work never has more than a third of the process while requests come, and what it waits for
(the disk, the next commit) it waits for without holding anybody up.
"""

from __future__ import annotations

from time import perf_counter

import trio

from storage_node.device.device import Device, Progress
from storage_node.polling import next_poll_s
from storage_node.server.group_commit import GroupCommit

IDLE_S = 0.1
"""How often to ask whether something is due, while writes come."""
QUIET_S = 1.0
"""The same without writes, when only time makes work due."""
REST = 2.0


async def keep_house(device: Device, committer: GroupCommit) -> None:
    """Do what the device wants done, until cancelled (between steps, so that nothing is left half done)."""
    group_count = -1
    while True:
        with trio.move_on_at(next_poll_s(QUIET_S)):
            if committer.group_count == group_count:
                await committer.wait_published()
            await trio.sleep(IDLE_S)
        group_count = committer.group_count
        while (work := device.next_work()) is not None:
            while True:
                started_s = perf_counter()
                progress = work.step()
                took_s = perf_counter() - started_s
                if device.wants_commit:
                    committer.nudge()
                if progress is Progress.DONE:
                    break
                if progress is Progress.BLOCK:
                    # Shielded: a checkpoint that is resumed without this call fails, and that fences the device.
                    with trio.CancelScope(shield=True):
                        await trio.to_thread.run_sync(work.block)
                    await trio.lowlevel.checkpoint_if_cancelled()
                elif progress is Progress.WAIT:
                    with trio.move_on_after(IDLE_S):
                        await committer.wait_published()
                else:
                    await trio.sleep(took_s * REST)
            await trio.lowlevel.checkpoint()
