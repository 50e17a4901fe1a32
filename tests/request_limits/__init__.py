"""Every request at its limits, while the controller's loop is measured.

The cases are generated: from the classes in `scheduler.requests`, and from the route tables of the APIs and the console.
`stopwatch.py` has what must hold. `RINGSTEAD_SLOWEST=10` with pytest's `-s` prints each test's slowest cases.
"""
