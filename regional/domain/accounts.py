"""Decide which runs have the Unix account of their user (docs/operate/unix-accounts.md)."""

from intertie.base.values import changed
from intertie.model.inputs import VOLUME, items_of, volume_of
from intertie.model.pool import NodeCapability
from intertie.model.unix_accounts import ACCOUNTS_SOFTWARE, NODE_OPTION, RegionVolume
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Site


def account_of(run: RegionRank, site: Site) -> str:
    """Return the account of a run, or "" if it has an anonymous user ID.

    Only a task that names a volume of the region gets one. Other tasks can also run in other
    regions and on other nodes, and should behave the same everywhere.
    """
    request = run.request
    if run.native or run.federation or not request.at_home:
        return ""
    # The operator of a region can submit tasks in the name of each run that it has hosted.
    if not request.code_writers <= {site.region}:
        return ""
    named = {volume_of(item)[0] for _, item in items_of(run.spec)}
    if not any(volume.name in named for volume in site.volumes):
        return ""
    return site.accounts.get(run.project, {}).get(request.user, "")


def without_rival_volumes(
    node: NodeCapability, volumes: tuple[RegionVolume, ...]
) -> NodeCapability:
    """Withdraw the volumes of a node that has not agreed, if the region declares the same names.

    Otherwise a task would find another directory there, and would not have its account.
    """
    if ACCOUNTS_SOFTWARE in node.software:
        return node
    names = {VOLUME + volume.name for volume in volumes}
    rivals = {key for key in node.software if key.partition("@")[0] in names}
    if not rivals:
        return node
    problem = f"the region declares this name; run intertie join {NODE_OPTION} DIR on the node"
    return changed(
        node,
        software={key: value for key, value in node.software.items() if key not in rivals},
        problems={**node.problems, **{key.partition("@")[0]: problem for key in rivals}},
    )
