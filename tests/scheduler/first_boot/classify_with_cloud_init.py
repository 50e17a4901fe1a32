"""Prints whether cloud-init would use each user data: `classify_with_cloud_init.py PACKAGES HEX...`.

Only parsers are called. Nothing is applied to this machine.
"""

import json
import sys


def main(packages: str, *samples: str) -> None:
    """cloud-init is imported from `packages`."""
    sys.path.append(packages)
    from cloudinit import handlers, user_data, util

    def is_used(data: bytes) -> bool:
        (part,) = user_data.UserDataProcessor(None).process(data).get_payload()
        kind, text = part.get_content_type(), util.fully_decoded_payload(part)
        if kind == "text/jinja2":
            return handlers.type_from_starts_with(text.partition("\n")[2]) is not None
        return (
            bool(util.load_yaml(text))
            if kind == "text/cloud-config"
            else kind in ("text/x-shellscript", "text/cloud-boothook")
        )

    util.fetch_ssl_details = lambda _: {}  # would look into this machine's /var/lib/cloud
    print(json.dumps([is_used(bytes.fromhex(each)) for each in samples]))


if __name__ == "__main__":
    main(*sys.argv[1:])
