"""How a record is declared, and how its fields become columns and back."""
