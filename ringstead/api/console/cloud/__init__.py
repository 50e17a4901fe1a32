"""The pages of servers, volumes, images, networks, keys and backups."""
