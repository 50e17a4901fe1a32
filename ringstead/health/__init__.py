"""One judgement of the whole cluster, for commands, alerts and the console: what is wrong, and what a loss would cost."""
