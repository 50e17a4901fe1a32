"""The NOUN.VERB messages of the controller's socket, which earlier command lines and users' scripts send.

Nothing new goes here: a new request or field travels as its class (`wire.py`). Of our own commands only `ringstead status`
sends one, `statistics`, which it also sends to other services and for which it needn't import the cloud service.
"""
