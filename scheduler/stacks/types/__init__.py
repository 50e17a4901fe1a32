"""The resource types. Each module lists its own in `TYPES`, where `scheduler.stacks.catalog` finds them.

`scheduler.stacks.resource_type` says what each method must do. A type's class docstring and the descriptions of its
properties are shown to users, and make the manual's page on resource types.
"""
