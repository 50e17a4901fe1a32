"""All routes of the cloud."""

from ringstead.api.console.cloud import (
    backups,
    flavors,
    images,
    key_pairs,
    networks,
    new_server,
    routers,
    schedules,
    screens,
    security_groups,
    server_actions,
    servers,
    volumes,
)

routes = (
    *servers.routes,
    *new_server.routes,
    *server_actions.routes,
    *screens.routes,
    *flavors.routes,
    *volumes.routes,
    *images.routes,
    *key_pairs.routes,
    *networks.routes,
    *routers.routes,
    *security_groups.routes,
    *backups.routes,
    *schedules.routes,
)
