"""`zone rehearse`: cut a zone off, and measure what follows."""
