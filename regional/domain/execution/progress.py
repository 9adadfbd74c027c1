"""Handle the usage samples and checkpoints that nodes report for running ranks.

Each sample is added once to the run's open interval, which is stored with the run until it is
recorded. A checkpoint is accepted only under the run's current token, and a run can resume from it
only after the commit.
"""

from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.checkpoint_rates import MIN_MEASURED_BYTES
from intertie.model.grid import GridData
from intertie.model.partners import federation_of_task
from intertie.model.task import KeepSnapshots, manifests_of
from regional.domain.effects import EffectBuffer
from regional.domain.events import DropPreviousSnapshot, LinkTrafficCounted, ReportFailed
from regional.domain.federations import FederationSessions
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import SHARD
from regional.domain.runs import local_resumes, usage
from regional.domain.runs.checkpoints import (
    SnapshotChoice,
    are_in_step,
    choose_snapshot,
    complete_round,
    may_drop_previous,
    with_choice,
)
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.record import record_with_sample
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing
from serverlib.model.agent_session import (
    OUT_OF_STEP,
    UNCHANGED,
    AckUsage,
    CheckpointOffer,
    CheckpointVerdict,
    UsageSample,
)
from serverlib.runtime.effects import Record, Reply


@dataclass(eq=False)
class RunProgress:
    """Meters usage samples and commits checkpoints."""

    region: str
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    restore: RestoreStatus

    def on_sample(self, node: PoolNode, sample: UsageSample, grid: GridData | None) -> None:
        """Meter the next sample of a rank, unless it follows a gap. Acknowledge recorded ones."""
        run = self.runs.find_on_node(node.id, sample.task, sample.token)
        if run is None:
            # The run may be newer than the backup.
            if not self.restore.is_restoring(federation_of_task(sample.task)):
                self._ack_sample(node.id, sample)
            return
        if not (sample.boot_ms or run.native) and self.restore.is_restoring(run.federation):
            return  # A node sends this for a run that it has purged. The log has the real sample.
        if self._awaits_log(run):
            return  # The node keeps the sample, and sends it again after the resync.
        if sample.interval > run.placement.intervals + 1:
            if not run.restore.may_skip_samples or not run.is_live or node.will_resend:
                return
            before = run
            run = run.with_usage_closed().with_placement(intervals=sample.interval - 1)
            run = run.with_billing(usage_lost=True).revised()
            self.runs.save(before, run)
        if sample.interval == run.placement.intervals + 1 and run.is_live:
            self._meter(run, sample, node, grid)
        interval = self.runs.by_key[run.key].placement.usage
        # The node keeps the samples of an open interval, in case this region is restored.
        if not interval.is_open or sample.interval < interval.first_sample:
            self._ack_sample(node.id, sample)

    def _awaits_log(self, run: RegionRank) -> bool:
        """Return whether the log may have records of a guest that the restored store lacks.

        The log keeps only the first record of each interval. If the samples were grouped into
        intervals a second time, some would be in no record and others in two. The runs of a partner
        that the region leaves end without the log, so they cannot wait for it.
        """
        federation = run.federation
        if run.native or not self.restore.is_restoring(federation):
            return False
        return not (self.restore.is_replayed(federation) or self.sessions.is_leaving(federation))

    def on_link_traffic(self, event: LinkTrafficCounted) -> None:
        """Add bytes to the next usage record of a rank. Those that left the region are egress."""
        before = self.runs.get(event.key)
        if before is None or not before.is_live:
            return
        run = before.with_billing(
            link_bytes=before.billing.link_bytes + event.size,
            egress_bytes=before.billing.egress_bytes + (event.size if event.is_remote else 0),
        ).revised()
        self.runs.save(before, run)
        node = self.pool.connected(run.node)
        if run.placement.usage_complete and node is not None:
            # They were in a buffer when the process exited, and its node sends no more samples.
            empty = UsageSample(
                task=run.task,
                token=run.token,
                interval=run.placement.intervals + 1,
                start_ms=run.billing.metered_until_ms,
                end_ms=run.billing.metered_until_ms,
                boot_ms=0,
                cpu_used_ms=0,
                memory_peak=0,
                final=True,
            )
            self._meter(run, empty, node, grid=None)

    def discard(self, event: ReportFailed) -> None:
        """Answer a sample or a checkpoint that caused an internal error, without applying it."""
        if isinstance(event.report, UsageSample):
            self._ack_sample(event.node, event.report)
        elif isinstance(event.report, CheckpointOffer):
            self._send_verdict(event.node, event.report, rejection="INTERNAL")

    def _meter(
        self, run: RegionRank, reported: UsageSample, node: PoolNode, grid: GridData | None
    ) -> None:
        now, placement = self.effects.now, run.placement
        sample = usage.clamp_sample(run, reported, now, self.timing, node.hello.capability)
        assert sample.boot_ms <= reported.boot_ms, "clamping never lengthens a sample"
        assert sample.start_ms >= run.billing.metered_until_ms, (
            "overlap (docs/internals/guarantees.md, I8)"
        )
        sent = max(0, sample.egress_total_bytes - placement.egress_bytes)
        billing = changed(run.billing, egress_bytes=run.billing.egress_bytes + sent)
        new, billed = usage.meter_sample(changed(run, billing=billing), sample, now.utc_ms, grid)
        interval = usage.merge_intervals(placement.usage, new) or new
        bodies = []
        if placement.usage.is_open and interval is new:
            bodies = usage.usage_bodies(run, placement.usage, self.region)
        # A start that was reported late looks like staging, until a sample shows the run time.
        unmetered_ms = placement_age_ms(run, now) - placement.run_ms - sample.boot_ms
        after = run.revised(
            placement=changed(
                placement,
                intervals=sample.interval,
                usage=changed(interval, is_open=True),
                run_ms=placement.run_ms + sample.boot_ms,
                usage_complete=sample.final or run.holds_only_disk,
                egress_bytes=placement.egress_bytes + sent,
                staging_ms=max(0, min(placement.staging_ms, unmetered_ms)),
            ),
            billing=changed(billing, metered_until_ms=sample.end_ms, billed=billed, link_bytes=0),
            record=record_with_sample(run, sample),
        )
        if run.restore.may_skip_samples:
            after = after.with_restore(may_skip_samples=False)
        self.runs.save(run, after, bodies)
        if usage.is_record_due(after):
            self.runs.save(after, after.with_usage_closed().revised())
        if cut_ms := reported.boot_ms - sample.boot_ms:
            fact = {"task": run.task, "token": str(run.token), "node": run.node}
            cut = {"interval": reported.interval, "usage_cut_ms": cut_ms}
            self.effects.emit(Record(SHARD, run.key, run.project, {**fact, **cut}))

    def _ack_sample(self, node_id: str, sample: UsageSample) -> None:
        ack = AckUsage(task=sample.task, token=sample.token, interval=sample.interval)
        self.pool.send(node_id, ack)

    def on_checkpoint_offer(self, node: PoolNode, offer: CheckpointOffer) -> None:
        """Store a rank's snapshot, and commit a checkpoint once every rank has offered one."""
        if resumed := self.runs.resumed_from(node.id, offer.task, offer.token):
            if after := local_resumes.with_commit(resumed, offer, self.effects.now.utc_ms):
                self.runs.save(resumed, after)
                self.sessions.report(after)
            return
        run = self.runs.find_on_node(node.id, offer.task, offer.token)
        if run is None and self.restore.is_restoring(federation_of_task(offer.task)):
            return  # The agent repeats the offer.
        if run is None or not run.is_live:
            self._send_verdict(node.id, offer, rejection="STALE_TOKEN")
            return
        # The next node counts on from this step. Under a fixed limit, it could have none left.
        if offer.step > self.effects.now.utc_ms:
            self._send_verdict(node.id, offer, rejection="INVALID_FIELD")
            return
        latest = run.placement.offer
        if latest is None or offer.step > latest.step:
            after = run.with_placement(offer=offer, offer_pending=True).revised()
            self.runs.save(run, after)
            self._commit_checkpoint(after, final=offer.final)
            self.sessions.report(after)
        elif not run.placement.offer_pending:
            self._ack_offer(run, offer)
        elif self._commit_checkpoint(run, final=latest.final):  # The missing rank has succeeded.
            self.sessions.report(run)

    def _commit_checkpoint(self, run: RegionRank, *, final: bool) -> bool:
        """Commit the pending offers of all ranks. Return False if one is still missing."""
        now, ranks = self.effects.now, self.runs.ranks(run)
        offers = complete_round(ranks, final=final)
        if not offers:
            return False
        must_repeat = not final and not are_in_step(offers)
        choice = SnapshotChoice(last_disk=run.last_disk)
        if not must_repeat:
            choice = choose_snapshot(run, offers, self.region, now.utc_ms)
        is_large = choice.checkpoint is not None and choice.checkpoint.size >= MIN_MEASURED_BYTES
        if is_large and run.placement.delayed_stop is None:  # Else another node is prepared.
            self.pool.locality.prefer(run.task, tuple(rank.node for rank in ranks))
        written_ms = max(offer.written_boot_ms for offer in offers) if choice.checkpoint else 0
        for rank, offer in zip(ranks, offers, strict=True):
            if not rank.is_live:
                continue
            covered_ms = usage.covered_ms(rank, written_ms, now, self.timing)
            after = with_choice(rank, choice).with_placement(
                offer_pending=False, checkpointed_ms=max(rank.placement.checkpointed_ms, covered_ms)
            )
            self.runs.save(rank, after)
            if after.node and not must_repeat:
                self._ack_offer(after, offer)
            elif after.node:
                self._send_verdict(after.node, offer, rejection=OUT_OF_STEP)
        return True

    def drop_previous_snapshot(self, event: DropPreviousSnapshot) -> None:
        """Give up the older snapshot, so that no later checkpoint names it as its fallback."""
        run = self.runs.get(event.key)
        ranks = [rank for rank in self.runs.ranks(run) if rank.is_live] if run else []
        is_current = all(rank.checkpoint == event.checkpoint for rank in ranks)
        is_dropped = is_current and may_drop_previous(ranks)
        if is_dropped:
            for rank in ranks:
                after = rank.revised(checkpoint=changed(event.checkpoint, previous=None))
                self.runs.save(rank, after)
            self.sessions.report(after)
        self.effects.emit(Reply(event.correlation_id, is_dropped))

    def on_keep_snapshots(self, message: KeepSnapshots) -> None:
        """Pass it on to the nodes, unless the federation has yet to learn of a newer snapshot."""
        run = self.runs.latest(message.task)
        stored = set(message.manifests)
        for rank in self.runs.ranks(run) if run is not None else ():
            is_current = rank.is_live and rank.node and rank.token == message.token
            if is_current and manifests_of(rank.checkpoint, rank.last_disk) <= stored:
                kept = message
                if offer := rank.placement.offer:  # It may still wait for the other ranks.
                    manifests = (*message.manifests, offer.manifest)
                    kept = changed(message, manifests=manifests, offered_step=offer.step)
                self.pool.send(rank.node, kept)

    def _ack_offer(self, run: RegionRank, offer: CheckpointOffer) -> None:
        ref = run.checkpoint
        committed = ref is not None and (ref.token, ref.step) >= (offer.token, offer.step)
        self._send_verdict(run.node, offer, rejection="" if committed else UNCHANGED)

    def _send_verdict(self, node_id: str, offer: CheckpointOffer, *, rejection: str) -> None:
        verdict = CheckpointVerdict(
            task=offer.task,
            token=offer.token,
            step=offer.step,
            committed=not rejection,
            reason=rejection,
        )
        self.pool.send(node_id, verdict)
