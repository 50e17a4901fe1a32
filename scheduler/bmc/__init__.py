"""Reading and cutting a machine's power through its baseboard management controller (BMC), by Redfish or IPMI."""
