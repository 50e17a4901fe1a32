"""The program inside a file reader. It runs on Debian's Python, and imports only the standard library and this folder.

It is not part of the image: the host sends it at each boot. So both ends of its protocol are always of one release.
"""
