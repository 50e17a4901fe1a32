"""The machinery of tasks and periodic jobs. `scheduler.lifecycle.actions` has what each kind of task does."""
