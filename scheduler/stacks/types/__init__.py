"""The resource types. Each module lists its own in `TYPES`, where `scheduler.stacks.catalog` finds them."""
