"""Where image files are kept while they are downloaded, checked and converted."""

from __future__ import annotations

import os
import tempfile


def scratch_folder() -> tempfile.TemporaryDirectory[str]:
    """Make a temporary folder in $TMPDIR, or else in /var/tmp if that is writable.

    /tmp comes last: it is often in memory, and images are large.
    """
    parent = "/var/tmp" if "TMPDIR" not in os.environ and os.access("/var/tmp", os.W_OK) else None
    return tempfile.TemporaryDirectory(prefix="ringstead-image-", dir=parent)
