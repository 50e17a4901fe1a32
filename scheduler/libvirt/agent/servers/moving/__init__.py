"""Moving a VM to another host, with its memory and with the disks that the target does not reach.

Problem: either agent, either libvirt, the controller and the network can fail at any step. Afterwards exactly one host must
have the VM, and no guest may run on disks that another copy of it has changed.

Idea: the source drives the move and the target decides it. Both record it first. The guest arrives paused. The target then
commits with one write of its record, and only after that does the guest run again. Each host finishes or undoes its part by
itself, also after a restart, so the controller is not needed for that.

Invariants:
- The source asks the target to commit only when it has no domain, and it starts none while the move is recorded.
- A source that still has the domain keeps the VM, without waiting for the target.
- The source deletes its disks only after the target has said that it committed this very move. The target keeps each
  decision, and never changes it.
"""
