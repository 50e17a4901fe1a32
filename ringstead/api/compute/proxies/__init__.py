"""Compute's own routes for images, networks and volumes, which Nova passes on to the other services.

Microversion 2.36 removed them, but a client that names no microversion still has them. Rancher's node driver is one.
"""

from typing import Final

LAST: Final = (2, 35)
"""The last microversion that has them."""
