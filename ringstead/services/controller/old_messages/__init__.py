"""The NOUN.VERB messages of releases up to 0.2.0, which old command lines and scripts send to the controller's socket.

Nothing new goes here: a new request or field travels as its class (`wire.py`).
"""
