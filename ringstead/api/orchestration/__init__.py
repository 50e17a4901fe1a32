"""The Orchestration API (Heat v1). It translates to the requests of `scheduler.requests.stacks`."""
