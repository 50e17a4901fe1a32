"""What a project may have, and the sum of its bytes in the database."""
