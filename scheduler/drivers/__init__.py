"""What a driver implements, and the values and errors that pass between it and the lifecycle. It imports no driver.

`table.py` chooses the driver of a pool, and `traits.py` has what differs between pools. Every driver implements
`hypervisor.py`. The protocols in `changes.py`, `networking.py`, `metrics.py`, `capabilities.py` and `checks.py` are
optional: work that needs one of them is refused on a pool whose driver lacks it.
"""
