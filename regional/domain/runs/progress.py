"""What nodes report of runs while they live: usage samples and training checkpoints.

A sample is taken once and becomes pending usage in the commit that counts it. A checkpoint is
committed by compare-and-swap on the token, and only then a resume may see it.
"""

from typing import TYPE_CHECKING

from intertie.model.agent_session import AckUsage, CheckpointOffer, CheckpointVerdict, UsageSample
from intertie.runtime.effects import Record
from intertie.values import changed
from regional.domain.nodes.pool import Node
from regional.domain.runs import usage
from regional.domain.runs.checkpoints import complete_round, next_checkpoint
from regional.domain.runs.run import RegionRun, moved, placement_age_ms

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

_SHARD = 0


class Progress:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core

    def sampled(self, node: Node, sample: UsageSample) -> None:
        """One interval of a run."""
        core = self._core
        run = core.downward.run_of(node, sample.task, sample.token)
        if run is None:
            if not core.restore.in_progress:  # or it may be ours, and younger than our copy
                self._ack_usage(node.id, sample)
            return
        if sample.interval > run.intervals + 1:
            if not run.may_skip or not run.is_live:
                return
            before, run = run, moved(run, run.state, intervals=sample.interval - 1, usage_lost=True)
            core.change(before, run)
        if sample.interval == run.intervals + 1 and run.is_live:
            self._take(run, sample, node)
        self._ack_usage(node.id, sample)

    def _take(self, run: RegionRun, told: UsageSample, node: Node) -> None:
        core = self._core
        capability = node.hello.capability
        sample = usage.clamp_sample(run, told, core.now, core.timing, capability)
        assert sample.boot_ms <= told.boot_ms, "what is believed is a part of what was told"
        assert sample.start_ms >= run.metered_until_ms, "intervals never overlap (I8)"
        metered = usage.meter_sample(run, sample, core.site.region, core.now.utc_ms)
        # A start that was reported late looks like staging, until a sample shows the run time.
        unmetered_ms = placement_age_ms(run, core.now) - run.placed_ms - sample.boot_ms
        after = changed(
            run,
            intervals=sample.interval,
            placed_ms=run.placed_ms + sample.boot_ms,
            metered_until_ms=sample.end_ms,
            billed=metered.billed,
            usage_complete=sample.final,
            may_skip=False,
            staging_ms=max(0, min(run.staging_ms, unmetered_ms)),
            revision=run.revision + 1,
        )
        assert after.run_ms >= run.run_ms, "run time grows"
        core.change(run, after, metered.bodies)
        if sample.boot_ms < told.boot_ms:
            fact = {"task": run.task, "token": str(run.token), "node": run.node}
            cut = {"interval": told.interval, "usage_cut_ms": told.boot_ms - sample.boot_ms}
            core.emit(Record(_SHARD, run.key, run.project, {**fact, **cut}))

    def _ack_usage(self, node: str, sample: UsageSample) -> None:
        ack = AckUsage(task=sample.task, token=sample.token, interval=sample.interval)
        self._core.downward.send(node, ack)

    def offered(self, node: Node, offer: CheckpointOffer) -> None:
        """One row, which a newer token or step replaces (I4)."""
        core = self._core
        run = core.downward.run_of(node, offer.task, offer.token)
        if run is None and core.restore.in_progress:
            return  # it is offered again
        if run is None or not run.is_live:
            self._verdict(node.id, offer, committed=False, reason="STALE_TOKEN")
            return
        if run.offer is None or offer.step > run.offer.step:
            after = changed(run, offer=offer, offer_pending=True, revision=run.revision + 1)
            core.change(run, after)
            self._commit(after, final=offer.final)
            core.session.tell(after)
        elif not run.offer_pending:
            self._acknowledge(run, offer)
        elif self._commit(run, final=run.offer.final):  # The missing rank has since succeeded.
            core.session.tell(run)

    def _commit(self, run: RegionRun, *, final: bool) -> bool:
        """Commit the pending offers of all ranks; False if one is still missing."""
        core = self._core
        ranks = core.ranks(run)
        offers = complete_round(ranks, final=final)
        if not offers:
            return False
        ref = next_checkpoint(run, offers, core.now.utc_ms)
        written_ms = max(offer.written_boot_ms for offer in offers) if ref is not None else 0
        for rank, offer in zip(ranks, offers, strict=True):
            if not rank.is_live:
                continue
            longest_ms = usage.max_run_ms(rank, core.now, core.timing)
            after = changed(
                rank,
                checkpoint=ref or rank.checkpoint,
                offer_pending=False,
                kept_ms=max(rank.kept_ms, min(written_ms, longest_ms)),
                revision=rank.revision + 1,
            )
            core.change(rank, after)
            if after.node:
                self._acknowledge(after, offer)
        return True

    def _acknowledge(self, run: RegionRun, offer: CheckpointOffer) -> None:
        ref = run.checkpoint
        committed = ref is not None and (ref.token, ref.step) >= (offer.token, offer.step)
        self._verdict(run.node, offer, committed=committed, reason="" if committed else "UNCHANGED")

    def _verdict(
        self, node: str, offer: CheckpointOffer, *, committed: bool, reason: str = ""
    ) -> None:
        verdict = CheckpointVerdict(
            task=offer.task,
            token=offer.token,
            step=offer.step,
            committed=committed,
            reason=reason,
        )
        self._core.downward.send(node, verdict)
