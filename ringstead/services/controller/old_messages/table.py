"""All old messages, by name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringstead.services.controller.old_messages.backups import backup_readers
from ringstead.services.controller.old_messages.compute import compute_readers
from ringstead.services.controller.old_messages.networks import network_readers
from ringstead.services.controller.old_messages.reading import Reader
from ringstead.services.controller.old_messages.storage import storage_readers

READERS: Final[Mapping[str, Reader]] = compute_readers() | storage_readers() | backup_readers() | network_readers()
