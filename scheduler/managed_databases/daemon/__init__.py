"""The daemon inside a database's guest.

It runs on Debian's Python, with only the standard library and the files that `image/build.py` copies.
"""
