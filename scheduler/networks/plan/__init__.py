"""From the records to the `Plan` that libvirt hosts carry out. `records.py` reads, and the other files are pure."""
