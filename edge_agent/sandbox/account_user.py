"""Make a container run as a Unix account of the host. No I/O, except for reading the image."""

import re

from edge_agent.node_disk.host_accounts import HostAccount
from edge_agent.sandbox import image
from edge_agent.supervisor.container.id_ranges import HOST_IDS
from edge_agent.supervisor.container.spec import ContainerSpec


def use_account(container: ContainerSpec, account: HostAccount, home: str) -> None:
    """Give the groups and names of an account to a container that already has its user ID."""
    process = container.config["process"]
    assert not process["capabilities"]["bounding"], "with CAP_SETGID, it could join any group"
    process["user"]["additionalGids"] = sorted(account.groups)
    # A mapping gives no membership, and a gid_map has at most 340 lines. So all groups except
    # root keep their IDs. The first line says which group gets the files of the image.
    gid = account.gid
    extents = ((gid, gid + 1), (1, gid), (gid + 1, HOST_IDS.start))
    container.config["linux"]["gidMappings"] = [
        {"containerID": start, "hostID": start, "size": end - start}
        for start, end in extents
        if start < end
    ]
    # These entries come first, because an image may use the same IDs for other names.
    name = _field(account.name)
    entries = {
        "/etc/passwd": f"{name}:x:{account.uid}:{gid}:{name}:{_field(home)}:/bin/sh\n",
        "/etc/group": "".join(
            f"{_field(group)}:x:{number}:{name}\n" for number, group in account.groups.items()
        ),
    }
    for path, text in entries.items():
        of_image = image.read_file(container.image, path) if container.image else ""
        container.files[path] = text + of_image


def _field(text: str) -> str:
    return re.sub(r"[:\n]", "_", text)
