"""The image of database guests, built from Debian's packages."""
