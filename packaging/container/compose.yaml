# One node; use this file on each machine. See docs/start/packages.md.
name: ringstead

services:
  node:
    image: localhost/ringstead
    build:
      context: ../..
      dockerfile: packaging/container/Containerfile
    network_mode: host # the ring names the machine's address
    restart: unless-stopped
    stop_grace_period: 3m
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 524288
    tmpfs: [/tmp]
    volumes:
      # Folders of the host, so that `down --volumes` deletes no keys. Disks are mounted below /srv/ringstead.
      - {type: bind, source: /var/lib/ringstead, target: /var/lib/ringstead}
      - {type: bind, source: /srv/ringstead, target: /srv/ringstead, bind: {propagation: rslave}}
      # Images are downloaded and converted here. /tmp is in memory.
      - {type: volume, target: /var/tmp}
