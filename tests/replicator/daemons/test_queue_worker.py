"""The worker on a virtual clock."""

import trio

from replicator.daemons.queue_worker import QueueWorker, WorkerSettings

SETTINGS = WorkerSettings(name="w", text="", waits="", unit="u", units_per_s=9, interval_s=1, retry_s_max=8, parallel=2)


async def test_queues_are_independent(autojump_clock):
    """A hanging queue has one task and delays no other; a failing one backs off and is reported."""
    attempts = {"hangs": [], "fails": []}

    class Queues:
        async def waiting(self):
            return dict.fromkeys(attempts, (2, 0))

        async def work(self, name, take):
            attempts[name].append(trio.current_time())
            return await trio.sleep_forever() if name == "hangs" else "down"

    worker = QueueWorker(Queues(), SETTINGS, lambda: 5_000_000)
    with trio.move_on_after(30):
        await worker.run()
    assert attempts == {"hangs": [0], "fails": [0, 1, 3, 7, 15, 23]}
    assert worker.statistics() == (4, 5.0, 6, ("fails: down",), False)


async def test_other_work_ends_the_backoff(autojump_clock):
    """A queue whose failing item was replaced or skipped is tried at the next look."""
    attempts = []

    class Queues:
        async def waiting(self):
            return {"fails": (1, int(trio.current_time() >= 9))}

        async def work(self, name, take):
            attempts.append(trio.current_time())
            return "down"

    with trio.move_on_after(11):
        await QueueWorker(Queues(), SETTINGS).run()
    assert attempts == [0, 1, 3, 7, 9, 10]


async def test_it_backs_off_until_there_is_a_queue(autojump_clock):
    """From the first queue on it looks in every interval, also while that queue is empty."""
    looks = []

    class Queues:
        async def waiting(self):
            looks.append(trio.current_time())
            return {}

    with trio.move_on_after(10.5):
        await QueueWorker(Queues(), SETTINGS, in_use=lambda: looks[-1] > 5).run()
    assert looks == [0, 4, 8, 9, 10]
