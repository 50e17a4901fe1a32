"""What all pages stand on: routes and their rules, sessions, rendering."""
