"""Two federations of real processes with equal names, of which one lends to the other.

Both have the same trust domain, the same region ID and the same project. So a name that is not
translated, or a region ID of the wrong federation, means something in the other one.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from devcluster.admin import ADMIN
from devcluster.layout import REGION
from intertie.identity.join_string import Purpose
from intertie.model.partners import PartnerStatus
from intertie.model.spec import Placement
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, make_cluster

PARTNER = "east"
"""What the lender calls the borrower."""
LENT_REGION = "west"
"""The ID of the lender's region in the borrower's federation."""
BORROWED = Placement(prefer=(LENT_REGION,), spill_after=600_000)
"""With `only`, the task's data could not be handed over when the lender leaves."""
AT_HOME = Placement(only=(REGION,))


@dataclass(frozen=True)
class TwoLabs:
    """The lender has two nodes, and the borrower one. `lend` makes them partners."""

    lender: RealCluster
    borrower: RealCluster

    def pool(self) -> PoolClient:
        """Return a client of the lender's operator."""
        return PoolClient(load_contexts(self.lender.layout.context_file).get("dev").pool())

    @property
    def partners_directory(self) -> Path:
        """Where the lender keeps the keys of its partners."""
        return self.lender.layout.process("region") / "partners"

    async def invite(self, region: str = LENT_REGION, *, pre_approved: bool = True) -> str:
        """Return a region token of the borrower."""
        async with admin_of(self.borrower) as admin:
            token = await admin.create_token(
                Purpose.REGION, region=region, pre_approved=pre_approved
            )
        return token.token

    async def lend(self, region: str = LENT_REGION) -> PartnerStatus:
        """Make the lender's region join the borrower's federation under an ID."""
        async with self.pool() as pool:
            partner = await pool.add_partner(PARTNER, await self.invite(region))
        assert partner.connected, partner.problem
        return partner

    async def operate(self, *arguments: str | Path, code: int = 0) -> str:
        """Run a command at the lender, check its exit code, and return all of its output."""
        done = await asyncio.to_thread(self.lender.cli, *arguments)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr


def admin_of(cluster: RealCluster) -> AdminClient:
    """Return a client of a federation's administrator."""
    return AdminClient(load_contexts(cluster.layout.context_file).get(ADMIN).federation())


@contextmanager
def two_labs(prepare: Callable[[RealCluster], None] = lambda _: None) -> Iterator[TwoLabs]:
    """Start both federations, each after `prepare`. They do not know each other yet."""
    clusters = (make_cluster(agents=2), make_cluster(agents=1))
    try:
        for cluster in clusters:  # One after the other, so that they choose different ports.
            prepare(cluster)
            cluster.up(cluster.agents)
        yield TwoLabs(*clusters)
    finally:
        with ThreadPoolExecutor() as threads:
            list(threads.map(RealCluster.end, clusters))
