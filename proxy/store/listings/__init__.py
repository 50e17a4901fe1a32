"""Accounts and containers, the rows that list their contents, and tables made of such rows."""
