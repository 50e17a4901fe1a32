"""`ringstead machine`: physical machines, from enrolment to a node or a deployed image."""
