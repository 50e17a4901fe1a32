"""What each kind of task is asked with, and what its stages find out.

A field without a default must be given when the task is submitted. An action reads the class of its task, or a base class
if several kinds share the action, with `Job.data`. What every task can have is in `scheduler.records.types.TaskData`.

The fields are a stored format: a task in flight outlives an upgrade, and a controller of the neighbouring version may take
it up. So a field is never renamed, and a new one needs a default.
"""
