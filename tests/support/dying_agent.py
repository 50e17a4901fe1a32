"""An agent that kills itself at a chosen step: `python -m tests.support.dying_agent FILE serve compute …`.

A step is the moment before or after a file is synced, or a call that changes something in libvirt. Counting begins when
FILE appears. It holds the number of the step at which to die, and the agent removes it when it does.
"""

import os
import signal
import sys
import threading
from functools import wraps
from pathlib import Path

import libvirt

from ringstead.cli import main

CHANGING = {
    libvirt.virConnect: ("createXML", "restoreFlags"),
    libvirt.virDomain: (
        *("resume", "destroy", "save", "attachDeviceFlags", "detachDeviceFlags", "migrate3"),
        *("suspend", "fsFreeze", "snapshotCreateXML", "blockCommit", "blockRebase"),
    ),
}


def count_steps(plan: Path) -> None:
    lock, passed = threading.Lock(), [0]

    def step():
        with lock:
            if not plan.exists():
                passed[0] = 0
            elif passed[0] == int(plan.read_text()):
                plan.unlink()
                os.kill(os.getpid(), signal.SIGKILL)
            else:
                passed[0] += 1

    def counted(function, *, before):
        @wraps(function)  # the agent looks a method up again by its name
        def call(*arguments, **options):
            if before:
                step()
            result = function(*arguments, **options)
            step()
            return result

        return call

    os.fsync = counted(os.fsync, before=False)
    for kind, names in CHANGING.items():
        for name in names:
            setattr(kind, name, counted(getattr(kind, name), before=True))


if __name__ == "__main__":
    count_steps(Path(sys.argv.pop(1)))
    main()
