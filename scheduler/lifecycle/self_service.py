"""What the operator sets aside so that projects can make networks, routers and images without an administrator."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.images.allow_list import AllowList
from scheduler.records.network.networks import Protection


@dataclass(frozen=True, slots=True)
class SelfService:
    """The same for all controllers of a database.

    vlans, device     the tags that projects' networks get, and the hosts' interface that carries them
    protection        what hosts enforce on such a network, unless its project asks for none
    router_image      a public image, or else a template of the pools
    image_bytes_max   what the images of one project may take in the object store before uploads are refused
    ssh_keys          public keys that every new server from an image gets besides its own
    image_imports     from where projects may import images
    alarm_webhooks    the URLs that projects' alarms may call
    alarm_recipients  patterns of the addresses that they may send mail to
    """

    vlans: range = range(0)
    device: str = "eth0"
    protection: Protection = Protection.SECURITY_GROUPS
    router_image: str = ""
    router_flavor: str = "small"
    image_bytes_max: int = 100 << 30
    ssh_keys: tuple[str, ...] = ()
    image_imports: AllowList = field(default_factory=AllowList)
    alarm_webhooks: AllowList = field(default_factory=AllowList)
    alarm_recipients: tuple[str, ...] = ()

    def usual_protection(self, *, shared: bool, external: bool) -> Protection:
        """The protection of a network whose request names none.

        An unshared external network has only routers on it, and gets address locks: security groups don't apply to routers,
        and a project can put any image into its router.
        """
        for_routers = external and not shared and self.protection is Protection.SECURITY_GROUPS
        return Protection.ANTI_SPOOFING if for_routers else self.protection
