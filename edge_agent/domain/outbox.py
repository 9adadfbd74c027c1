"""Outbox of run updates, resent until the region acknowledges them.

The region's accounting depends on the order of a run's messages in a session: usage samples by
interval number, then the newest checkpoint offer, then the final update. A new session resends
everything that is not acknowledged.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from edge_agent.domain.events import RunKey, ToRegion
from edge_agent.domain.run import NodeRun, Phase, rejection_update, reportable, run_update
from edge_agent.domain.state import SAMPLE, SHARD, Step
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.billing.metering.intervals import RECORD_MINUTES
from intertie.model.run_conditions import StagingProgress
from intertie.model.states import RunState
from serverlib.model.agent_session import (
    AckUsage,
    CheckpointOffer,
    FromAgent,
    HomeLeaseStatus,
    TimeLimitSet,
    UsageSample,
)
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Erase, Write

WINDOW = 64
"""Maximum number of unacknowledged samples of one run that are sent in a session."""


@dataclass(slots=True)
class _Sent:
    """The messages about one run that were sent in the current session."""

    phase: Phase | None = None
    samples: int = 0
    offer_step: int = 0
    end: bool = False
    unkillable: bool = False
    sent_ns: int = 0


class AgentOutbox:
    """Tracks which messages the region has received, and stores unacknowledged usage samples."""

    def __init__(self, step: Step, runs: Mapping[RunKey, NodeRun], *, resend_ms: int) -> None:
        self._step = step
        self._runs = runs
        self._resend_ns = resend_ms * NS_PER_MS
        self._sent: dict[RunKey, _Sent] = {}
        self._awaiting_reply: set[RunKey] = set()
        self._awaiting_verdict: set[RunKey] = set()
        self._samples: dict[RunKey, deque[UsageSample]] = {}
        self.session = 0
        """Number of the open session with the region, or 0 if there is none."""
        self.next_ns: int | None = None
        """Boot-clock time at which `resend_overdue` is due."""

    def on_session_opened(self, session: int) -> None:
        """Send everything that the region may be missing."""
        assert session > self.session, f"session {session} is not newer than {self.session}"
        self.session = session
        self._sent.clear()
        for run in list(self._runs.values()):
            self.flush(run)

    def on_session_closed(self) -> None:
        """Stop sending. Unacknowledged messages are kept for the next session."""
        self.session = 0
        self._awaiting_reply.clear()
        self.next_ns = None

    def send_lease_status(self, *, is_extended: bool) -> None:
        """Acknowledge the start or the end of an extension. The region repeats its requests."""
        self._send(HomeLeaseStatus(is_extended=is_extended))

    def confirm_time_limit(self, key: RunKey, number: int) -> None:
        """Report that a new time limit is enforced. The region repeats its request."""
        self._send(TimeLimitSet(key.task, key.token, number))

    def send_rejection(self, key: RunKey, evidence: Mapping[Evidence, str]) -> None:
        """Report a run that is not stored here as ended, with an empty final sample. Not resent."""
        now_ms = self._step.now.utc_ms
        self._send(
            UsageSample(
                task=key.task,
                token=key.token,
                interval=1,
                start_ms=now_ms,
                end_ms=now_ms,
                boot_ms=0,
                cpu_used_ms=0,
                memory_peak=0,
                final=True,
            )
        )
        self._send(rejection_update(key.task, key.token, now_ms, evidence))

    def send_unkillable(self, run: NodeRun) -> None:
        """Report that a run cannot be killed.

        This is sent once per session. The region may reply with a stop command, so repeating the
        report would cause an endless exchange.
        """
        sent = self._sent.setdefault(run.key, _Sent())
        if not sent.unkillable:
            sent.unkillable = True
            self._send(changed(run_update(run), evidence={Evidence.UNKILLABLE: "1"}))

    def send_progress(self, key: RunKey, progress: StagingProgress) -> None:
        """Report the progress of staging or collecting. This is neither stored nor resent."""
        run = self._runs.get(key)
        if run is not None and run.phase in (Phase.STAGING, Phase.COLLECTING):
            progress = changed(progress, detail=reportable(progress.detail))
            self._send(changed(run_update(run), progress=progress))

    def send_offer(self, run: NodeRun) -> None:
        """Send the run's checkpoint offer, and resend it until the verdict arrives."""
        assert run.offer is not None, f"{run.key} has no checkpoint offer"
        assert run.key not in self._awaiting_verdict, f"{run.key} already waits for a verdict"
        self._awaiting_verdict.add(run.key)
        self.flush(run)

    def announce(self, offer: CheckpointOffer) -> None:
        """Send the announcement of a snapshot. It is neither stored nor resent."""
        self._send(offer)

    def on_verdict(self, run: NodeRun, step: int) -> bool:
        """Record the verdict on a checkpoint. Return False if no offer was waiting for it."""
        if run.offer is None or run.offer.step != step or run.key not in self._awaiting_verdict:
            return False
        self._awaiting_verdict.discard(run.key)
        return True

    def awaits_verdict(self, key: RunKey) -> bool:
        """Return whether a checkpoint offer of the run is waiting for its verdict."""
        return key in self._awaiting_verdict

    def add_samples(self, samples: Iterable[UsageSample]) -> None:
        """Write new samples to the journal and queue them. They stay there until acknowledged."""
        for sample in samples:
            self.queue_sample(sample)
            self._step.emit(Write(SHARD, SAMPLE, _row_key(sample), sample))

    def queue_sample(self, sample: UsageSample) -> None:
        """Queue a sample for the next `flush`, without writing it to the journal."""
        key = RunKey(sample.task, sample.token)
        queue = self._samples.setdefault(key, deque())
        assert not queue or sample.interval == queue[-1].interval + 1, f"{key}: gap in the samples"
        queue.append(sample)

    def on_usage_ack(self, ack: AckUsage) -> None:
        """Delete the samples that the region has recorded, and send the next ones."""
        run = self._runs.get(RunKey(ack.task, ack.token))
        if run is None:
            return
        queue = self._samples.get(run.key)
        while queue and queue[0].interval <= ack.interval:
            self._step.emit(Erase(SHARD, SAMPLE, _row_key(queue.popleft())))
        if not queue:
            self._samples.pop(run.key, None)
        self.flush(run)

    def purge(self, key: RunKey) -> None:
        """Delete everything about a run whose end the region has acknowledged."""
        self._sent.pop(key, None)
        self._awaiting_reply.discard(key)
        self._awaiting_verdict.discard(key)
        for sample in self._samples.pop(key, ()):
            self._step.emit(Erase(SHARD, SAMPLE, _row_key(sample)))

    def flush(self, run: NodeRun, *, resend: bool = False) -> None:
        """Send the run's unsent messages. With `resend`, also repeat the unacknowledged ones."""
        if not self.session:
            return
        if resend:
            self._sent.pop(run.key, None)
        sent = self._sent.setdefault(run.key, _Sent())
        effects_before = len(self._step.effects)
        self._flush_samples(run, sent)
        self._flush_offer(run, sent)
        self._flush_state(run, sent)
        if len(self._step.effects) > effects_before:
            sent.sent_ns = self._step.now.boot_ns
        self._schedule_resend(run)

    def resend_overdue(self) -> None:
        """Resend the messages that were not acknowledged within the resend interval."""
        now_ns = self._step.now.boot_ns
        if self.next_ns is None or now_ns < self.next_ns:
            return
        self.next_ns = None
        for key in sorted(self._awaiting_reply):
            run, sent = self._runs.get(key), self._sent.get(key)
            if run is None or sent is None:
                self._awaiting_reply.discard(key)
                continue
            self.flush(run, resend=sent.sent_ns + self._resend_ns <= now_ns)

    def _send(self, message: FromAgent) -> None:
        if self.session:
            self._step.emit(ToRegion(session=self.session, message=message))

    def _flush_samples(self, run: NodeRun, sent: _Sent) -> None:
        queue = self._samples.get(run.key)
        if not queue:
            return
        window_end = queue[0].interval - 1 + WINDOW
        assert queue[-1].interval <= run.intervals, f"{run.key}: sample beyond the last interval"
        for sample in queue:
            if sample.interval > window_end:
                return
            if sample.interval > sent.samples:
                self._send(sample)
                sent.samples = sample.interval

    def _flush_offer(self, run: NodeRun, sent: _Sent) -> None:
        offer = run.offer
        # The offer is also resent after an agent restart, because verdicts are not stored.
        if offer is not None and offer.step > sent.offer_step:
            self._send(offer)
            sent.offer_step = offer.step

    def _flush_state(self, run: NodeRun, sent: _Sent) -> None:
        update = run_update(run)
        if update.state is not RunState.ENDED:
            if sent.phase is not run.phase:
                self._send(update)
                sent.phase = run.phase
            return
        queue = self._samples.get(run.key)
        assert not queue or queue[-1].final, f"{run.key} ended without a final sample"
        if not sent.end and (not queue or sent.samples >= run.intervals):
            self._send(update)
            sent.end = True

    def _schedule_resend(self, run: NodeRun) -> None:
        key = run.key
        # The region acknowledges samples only when it has summed them into a record.
        is_ack_due = len(self._samples.get(key, ())) >= RECORD_MINUTES
        expects_reply = run.phase is Phase.ENDED or key in self._awaiting_verdict or is_ack_due
        if not expects_reply and not run.awaits_launch:
            self._awaiting_reply.discard(key)
            return
        self._awaiting_reply.add(key)
        if self.next_ns is None:
            self.next_ns = self._step.now.boot_ns + self._resend_ns


def _row_key(sample: UsageSample) -> str:
    """Return the journal key of a sample. The keys of one run sort by interval."""
    return f"{sample.task}@{sample.token}/{sample.interval:08d}"
