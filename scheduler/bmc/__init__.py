"""A machine's power, boot device and virtual media, through its baseboard management controller (BMC): Redfish or IPMI."""
