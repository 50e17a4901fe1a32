"""Test restores. The latest moment is restored into a scratch instance, which reads all its tables and deletes itself.

Problem: only a restore shows that backups work, and it must not disturb the instance that they are of.

Idea: the scratch instance is an ordinary one whose record has a `tested_id`. So it takes the path of a real restore, with
the image that this would get. It counts towards the project's quotas while it exists.

Invariants:
- The scratch instance lets nobody in, archives nothing, and runs no subscription.
- An instance has one test at a time. A scheduled test starts only while no other one runs in the whole cloud.
- One transaction records the result and begins the deletion of the scratch instance.
"""

from __future__ import annotations

from typing import Final

from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.managed_databases.datastores import find_datastore
from scheduler.managed_databases.engine.step import Step
from scheduler.managed_databases.guest_protocol import JobKind
from scheduler.managed_databases.instances import new_record, record_change
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, DatabaseSource, DatabaseState, RestoreTest
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import TransactionContext

DAY_S: Final = 86400.0
TEST_S_MAX: Final = DAY_S
_NO_SUBSCRIPTIONS: Final = {"max_logical_replication_workers": "0"}
"""A restored subscription would take the changes that its publisher keeps for the real instance."""
_COPIED: Final = ("project", "engine", "version", "flavor", "size_bytes", "network_id", "subnet_id", "volume_type")


def is_due(record: DatabaseRecord, now_s: float) -> bool:
    """Tell whether the instance's schedule calls for a test restore now.

    The first test comes after a day, and so does the next after one that has not passed.
    """
    last = record.last_test
    pause_s = record.test_every_days * DAY_S if last.passed else DAY_S
    return bool(record.test_every_days) and now_s > (last.at_s or record.created_s) + pause_s


async def start_if_due(step: Step) -> None:
    """Record a scratch instance for a test restore, if a user has asked for one or the schedule does.

    An instance has one test at a time. Scheduled tests run one at a time in the whole cloud.
    """
    record = step.record
    repository = step.instance.repository
    tools = step.holder.tools
    is_asked = record.test_asked_s > record.last_test.at_s
    is_scheduled = tools.is_time_agreed() and is_due(record, tools.now_s())  # a result in the future delays the next
    if not (is_asked or is_scheduled):
        return
    if repository is None or not repository.latest_s:
        return
    instances = await step.read(lambda connection: store.all_of(connection, DatabaseRecord))
    running = {each.tested_id for each in instances if each.tested_id}
    if record.id in running or (running and not is_asked):
        return
    _, moment_s = await step.holder.repositories.moments(repository)
    view = await step.holder.repositories.view(repository, moment_s)
    source = DatabaseSource(
        repository_id=record.id, name=record.name, moment_s=moment_s, bucket=repository.bucket, view=view
    )

    def add(transaction: TransactionContext) -> None:
        connection = transaction.connection
        key = transaction.new_id()
        if store.get(connection, DatabaseRecord, record.id, lock=True).last_test != record.last_test:
            return
        try:  # the image that a real restore would get
            image_id = find_datastore(connection, record.engine, record.version, step.instance.features).image_id
        except RequestError as error:
            _note_result(transaction, record.id, None, str(error))
            return
        settings = step.instance.settings | _NO_SUBSCRIPTIONS
        fields = {name: getattr(record, name) for name in _COPIED}
        fields |= names_for(connection, DatabaseRecord, key, f"{record.name}-test", project=record.project)
        fields |= {"image_id": image_id, "settings": settings, "source": source, "tested_id": record.id}
        store.add(connection, new_record(transaction, key, None, **fields))

    await step.holder.commit(add)


def check_deadline(step: Step) -> None:
    """Raise ServiceError if this scratch instance's test has taken more than a day."""
    tools = step.holder.tools
    if tools.is_time_agreed() and tools.now_s() - step.record.created_s > TEST_S_MAX:
        raise ServiceError(ErrorKind.CONFLICT, "it had not ended after a day")


async def check_data(step: Step) -> None:
    """Have a running scratch instance read all its tables, and then end its test as passed. Raises Waiting until then."""
    job = await step.run_job(step.record.id, JobKind.CHECK, "reading all tables")
    await end(step, True, job.text)


async def end(step: Step, passed: bool | None, text: str) -> None:
    """Record a test's result in the tested instance, and begin to delete this scratch instance.

    `passed` is None if the test could not be made.
    """

    def work(transaction: TransactionContext) -> None:
        _note_result(transaction, step.record.tested_id, passed, text)
        scratch = store.get(transaction.connection, DatabaseRecord, step.record.id, lock=True)
        record_change(transaction, scratch, state=DatabaseState.DELETING)

    await step.holder.commit(work)


def _note_result(transaction: TransactionContext, instance_id: str, passed: bool | None, text: str) -> None:
    """Store the result of a test restore in the tested instance's record, if that still exists."""
    if tested := store.find(transaction.connection, DatabaseRecord, instance_id, lock=True):
        result = RestoreTest(at_s=max(transaction.now_s, tested.test_asked_s), passed=passed, text=text)
        store.change(transaction.connection, DatabaseRecord, instance_id, last_test=result)
