"""What one small request costs each process, in counts that a busy machine hardly changes."""
