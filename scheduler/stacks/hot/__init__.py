"""The Heat Orchestration Template language: files, parameters, functions and dependencies. Pure."""
