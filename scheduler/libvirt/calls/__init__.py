"""What can be asked of an agent, one file for each subject.

The names of classes and fields are the protocol between neighbouring versions. A new field needs a default.
"""
