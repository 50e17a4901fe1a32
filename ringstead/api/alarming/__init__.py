"""The Alarming API (Aodh), and the search of Gnocchi that shows which servers an alarm would watch."""
