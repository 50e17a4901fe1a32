"""Whether many changes of networks would work together, as a stack's plan asks. Nothing is written."""
