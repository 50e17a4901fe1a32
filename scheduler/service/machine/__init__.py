"""Requests about physical machines. They are for administrators."""
