"""Storage policies and the format of bodies. Pure: the object model imports these."""
