"""How an operation of the cloud service fails: a kind for programs, and a sentence for people.

Problem: an HTTP API answers with a status, a command with an exit code, and the scheduler has some thirty exceptions.

Idea: one table from exception to kind, applied where the service is asked. What is not in it is a defect and stays the
exception that it was.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as NoFreeConnection

from scheduler.drivers.hypervisor import HypervisorError, NextHost, NextSr, TryAgain, WrongState
from scheduler.errors import ErrorKind, NoValidHost, QuotaExceeded, RequestError, SchedulerError, ServiceError
from scheduler.images.library import ImageUnreadable
from scheduler.networks.errors import SubnetExhausted
from scheduler.records.schema import DatabaseUnusable
from scheduler.records.secrets import SecretUnreadable
from scheduler.records.store import AmbiguousName, NoSuchName, NoSuchRecord
from scheduler.sql.postgresql import TIMEOUT_SQLSTATES
from scheduler.tasks.tools import CAPACITY, QUOTA
from scheduler.transactions.operations import Busy, NoPlace

_KINDS: Final[tuple[tuple[type[Exception], ErrorKind], ...]] = (
    (RequestError, ErrorKind.INVALID),
    (AmbiguousName, ErrorKind.INVALID),
    (NoSuchRecord, ErrorKind.NOT_FOUND),
    (Busy, ErrorKind.BUSY),
    (QuotaExceeded, ErrorKind.QUOTA),
    (NoValidHost, ErrorKind.CAPACITY),
    (SubnetExhausted, ErrorKind.CAPACITY),
    (ImageUnreadable, ErrorKind.UNAVAILABLE),
    (SecretUnreadable, ErrorKind.UNAVAILABLE),
    (DatabaseUnusable, ErrorKind.UNAVAILABLE),
    (SchedulerError, ErrorKind.CONFLICT),
    (TryAgain, ErrorKind.BUSY),
    (WrongState, ErrorKind.CONFLICT),
    (NextHost, ErrorKind.CAPACITY),
    (NextSr, ErrorKind.CAPACITY),
    (HypervisorError, ErrorKind.UNAVAILABLE),
)
"""The first that fits."""
_LACKS: Final = {QUOTA: ErrorKind.QUOTA, CAPACITY: ErrorKind.CAPACITY}
_PROJECTS_NAMED_MAX: Final = 3


def in_other_projects(missing: NoSuchName, projects: list[str]) -> ServiceError:
    """The error for an administrator who has asked for a name that only other projects have."""
    names = ", ".join(projects[:_PROJECTS_NAMED_MAX])
    if len(projects) > _PROJECTS_NAMED_MAX:
        names += f" and {len(projects) - _PROJECTS_NAMED_MAX} more"
    others = f"project {names} has one" if len(projects) == 1 else f"projects {names} have one"
    without_advice = NoSuchName(missing.kind, missing.name, missing.project)
    return ServiceError(ErrorKind.NOT_FOUND, f"{without_advice} in project {missing.project}, but {others}")


def explain(error: Exception) -> ServiceError | None:
    """The failure as callers get it; None for one that nobody foresaw."""
    if isinstance(error, ServiceError):
        return error
    if isinstance(error, DBAPIError | NoFreeConnection):
        reason = str(getattr(error, "orig", error)).strip().partition("\n")[0]
        if getattr(getattr(error, "orig", None), "sqlstate", None) in TIMEOUT_SQLSTATES:
            return ServiceError(ErrorKind.UNAVAILABLE, f"the controller's database timed out ({reason}); try again")
        return ServiceError(ErrorKind.UNAVAILABLE, f"the controller's database does not answer: {reason}")
    if isinstance(error, NoPlace):
        return ServiceError(_LACKS.get(error.lacks, ErrorKind.CONFLICT), str(error))
    return next((ServiceError(kind, str(error)) for each, kind in _KINDS if isinstance(error, each)), None)
