"""Run a learned policy in a server: modes, promotion and fallback.

See docs/operate/learned-policies.md.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from intertie.api.federation.v1.change_service_pb2 import UpdateSettingsRequest
from intertie.base.codec import decoder
from intertie.base.interfaces import NS_PER_MS, Clock, NameClaim
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.changes import LEARNING_MODE, Setting
from intertie.rules.scheduling.learned import QueueScore, parse_policy
from intertie.rules.scheduling.rehearsal import Change, RehearsalReport
from serverlib.gate.gate import ChangeGate, Rules
from serverlib.gate.settings import Learned, RuntimeSettings
from serverlib.scheduling.capture import DEFAULT_SINCE_MS
from serverlib.scheduling.promotion import MIN_TASKS, Outcomes, baseline_of, review_promotion

MODES = ("off", "shadow", "active")
_log = logger(__name__)


@dataclass
class LearningController:
    """Controls the stored policy of a region. The server counts `outcomes`.

    `shadow_counts` returns in how many passes the policy chose differently, and of how many.
    """

    settings: RuntimeSettings[Any]
    clock: Clock
    alarm: Callable[[str], None]
    shadow_counts: Callable[[], tuple[int, int]]
    outcomes: Outcomes = field(default_factory=Outcomes)

    def __post_init__(self) -> None:
        self._learned = Learned()
        self._swept_ns = self.clock.now().boot_ns

    @property
    def scores(self) -> tuple[QueueScore | None, QueueScore | None]:
        """The active score and the score in shadow mode. At most one is set."""
        learned = self._current()
        by_mode = {learned.mode: learned.policy.score} if learned.policy else {}
        return by_mode.get("active"), by_mode.get("shadow")

    def describe(self) -> Iterator[Setting]:
        """Yield the mode, and the read-only state of the policy."""
        learned = self._current()
        policy = learned.policy
        mode = learned.mode
        source = "default" if mode == "off" else "override"
        yield Setting(name=LEARNING_MODE, value=mode, source=source)
        state = {"policy": policy.fingerprint[:12] if policy else ""}
        state["fallback"] = learned.fallback
        if mode == "shadow":
            different, passes = self.shadow_counts()
            state["different_choices"] = f"{different} of {passes}"
        for name, value in state.items():
            if value:
                yield Setting(name=f"learning.{name}", value=value, source="status")

    async def sweep(self) -> int:
        """Put an active policy into shadow mode if its outcomes are bad. This is a `Sweep`."""
        learned, now = self._current(), self.clock.now()
        self.outcomes.decay((now.boot_ns - self._swept_ns) / NS_PER_MS)
        self._swept_ns = now.boot_ns
        if learned.policy is None or learned.baseline is None:
            return 0
        if problem := self.outcomes.regression(learned.baseline):
            revision = self.settings.overrides.revision + 1
            claim = NameClaim("request", f"fallback-{revision}-{now.utc_ms}", "", "", now.utc_ms)
            _log.error("ALARM: the learned policy fell back", error=problem)
            self.alarm("policy_fallback")
            await self._save(Learned("shadow", learned.policy, fallback=problem), revision, claim)
        return 0

    async def update(
        self, request: UpdateSettingsRequest, gate: ChangeGate, claim: NameClaim
    ) -> None:
        """Store a mode and a policy. Raises INVALID_FIELD, or REHEARSAL_REFUSED without a win."""
        mode = request.values.get(LEARNING_MODE, "off")
        policy = self._current().policy
        if mode not in MODES or [*request.values, *request.reset] != [LEARNING_MODE]:
            raise invalid(LEARNING_MODE, "must be off, shadow or active, and be changed alone")
        if request.gate.force_reason:
            raise invalid("gate", f"{LEARNING_MODE} cannot be forced", remedy="Omit --force.")
        if request.HasField("gate") and mode != "active":
            remedy = f"Omit --dry-run and --rehearse: the mode {mode} keeps the configured order."
            raise invalid("gate", "only the mode active is rehearsed", remedy=remedy)
        if request.policy:
            policy = parse_policy(request.policy, "policy")
        if mode != "off" and policy is None:
            raise invalid("policy", "there is none", remedy="Pass --learned FILE.")
        revision = self.settings.overrides.revision + 1
        if policy is None or mode != "active":
            return await self._save(Learned(mode, policy), revision, claim)

        async def apply(rehearsed: str) -> None:
            report = decoder(RehearsalReport)(
                await gate.store.report(f"rehearsals/{request.request_id}")
            )
            await self._save(Learned(mode, policy, baseline_of(report)), int(rehearsed), claim)

        unseen_ms = min(DEFAULT_SINCE_MS, self.clock.now().utc_ms - policy.trained_ms[1])
        if unseen_ms <= 0:
            raise invalid("policy", "there is no history after its training data")
        remedy = (
            "Try again when the region has run more tasks. "
            f"If it already has {MIN_TASKS}, train a new policy."
        )
        rules = Rules(
            is_mandatory=True, review=review_promotion, replay_ms=unseen_ms, remedy=remedy
        )
        return await gate.run(request, Change(learned=policy), str(revision), apply, rules)

    async def _save(self, learned: Learned, revision: int, claim: NameClaim) -> None:
        overrides = changed(self.settings.overrides, learned=learned, revision=revision)
        await self.settings.save(overrides, claim)

    def _current(self) -> Learned:
        """Return the stored mode and policy. If they changed, reset the outcomes."""
        if (learned := self.settings.overrides.learned) != self._learned:
            self._learned = learned
            self.outcomes.decay(math.inf)
        return learned
