"""The Heat Orchestration Template language: files, parameters, functions and dependencies. Nothing here does I/O.

`document` reads a file, and `template` checks its structure. `scope` binds a template to the values of its parameters,
and is the way in. `evaluation` runs the functions. `mistakes.checked` validates a whole tree of stacks.
"""
