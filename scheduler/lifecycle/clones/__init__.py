"""Clones of servers: `request` writes the records, and `steps` has what the build does in addition.

Problem: a clone needs all disks of a server from one instant, and everything that a new server needs: a place, quota,
addresses and a rollback.

Idea: it is an ordinary `build` whose disks are copies of snapshots. The build takes them right after its claim. They are
scratch disks, so `backups.leftovers` removes them if the build fails or is cancelled.

Rejected: sharing layers with the source, which would tie both servers to one storage. A new kind of task or a new stage,
which a controller of the previous release could not even list.

Invariants: the source is only read. No disk is copied before the task has stored that all snapshots exist, and none is
taken after that.
"""
