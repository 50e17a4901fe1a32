"""`pool check --exercise`: takes a scratch server and volume through every operation of the driver interface.

Problem: drivers are tested against simulators, and real pools differ from those. Users have real pools, with servers on
them that the test must not disturb.

Idea: the steps run on a connection with an identity of its own (`CheckVerbs.scratch`). A driver changes only what its
identity has made. So a step cannot reach anybody's server, the controller takes the scratch objects for foreign ones, and
whatever carries that identity is proven to be a check's.

Rejected: ordinary servers in a hidden project. The lifecycle retries and moves on to other hosts, which hides the very
errors that a check is for.
"""
