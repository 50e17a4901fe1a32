"""Places servers and volumes on the ring's topology."""

from old_imports import install

install()
