"""What a guest is told when it first boots: host name, SSH keys, addresses and user data, on a config drive."""
