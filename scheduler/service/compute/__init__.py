"""The handlers of requests about servers."""
