"""Tests of scheduler.first_boot."""
