"""Methods, attributes and arguments that the classes of version 0.1.0 had, built on what those classes do now.

Problem: programs written for 0.1.0 must keep working, but its names should not clutter today's classes.

Idea: each module here adds its members to the product's classes when it is imported. That happens only when a program uses
an old import path of such a class (`RESTORED` in the table). Ringstead uses none, so its processes never load this package.

Rejected: subclasses under the old names. Objects that Ringstead makes itself would lack the members, and a class would
differ by the path that it was imported from.

Invariant: members are only added. A call that works without this package does the same with it.
"""

from __future__ import annotations

from types import FunctionType


def extension(added: type) -> type:
    """A decorator: gives the methods and properties of a subclass to its base class."""
    (base,) = added.__bases__
    for name, value in vars(added).items():
        if not name.startswith("__") and isinstance(value, FunctionType | property):
            assert not hasattr(base, name), f"{base.__name__}.{name} exists"
            setattr(base, name, value)
    return added
