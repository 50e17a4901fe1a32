"""The call that runs the one fixed program inside a guest."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class RunProgram(Call[bytes]):
    """See `ProgramVerbs.run`. After Gone or WrongState, the program has not been started."""

    changes = False

    server_id: str
    given: bytes = field(repr=False)
    timeout_s: float
