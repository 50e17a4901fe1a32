"""The demo image: a tiny Linux guest, built from Debian's packages."""
