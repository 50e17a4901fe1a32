"""What the cloud can be asked for: the requests that commands, APIs and the controller share. See `base.py`.

Importing a request loads nothing else of the scheduler but its errors. The types of fields and answers are only named.
"""
