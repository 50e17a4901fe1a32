"""The HTTP service of the cloud: the OpenStack APIs, EC2 and the web console."""
