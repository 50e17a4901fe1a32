"""The kinds of task, each beside the actions of its stages.

Every action first checks what exists, because another controller may have begun it and stopped at any point.
"""

from old_imports import renamed_in

__getattr__ = renamed_in(__name__)
