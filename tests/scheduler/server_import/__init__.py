"""Tests of the files that `server import` reads."""
