"""What the transactions of all requests share: their context, their checks, and new records with their names."""
