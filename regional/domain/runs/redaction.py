"""Remove from a run's update what the federation must not learn if regions store the payload.

Details may quote the command or a file name, and unsalted digests confirm a guess. Clients read
the complete update from the gateway.
"""

import hmac
from collections.abc import Sequence

from intertie.base.values import changed
from intertie.model.failure import Failure
from intertie.model.gateway import WITHHELD
from intertie.model.listings import summarize
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome
from regional.domain.runs.gangs import build_update
from regional.domain.runs.run import RegionRank


def redacted_update(ranks: Sequence[RegionRank]) -> RunUpdate:
    """Return the update of a run that the federation receives."""
    complete = build_update(ranks)
    spec = ranks[0].spec
    if spec.payload is None:
        return complete
    salt = spec.payload.salt

    def keyed(signature: str) -> str:
        # The same salt in every region keeps equal failures comparable.
        status, _, digest = signature.rpartition(" ")
        return signature and f"{status} {_mac(salt, digest).hex()[: len(digest)]}"

    update = build_update([_without_details(rank) for rank in ranks])
    return changed(
        update,
        is_redacted=update != complete,
        image_digest=mask_image_digest(spec, update.image_digest),
        outputs=summarize(update.outputs, proof_salt(ranks[0])),
        logs=(),
        failures=tuple(changed(each, signature=keyed(each.signature)) for each in update.failures),
    )


def _without_details(run: RegionRank) -> RegionRank:
    return changed(
        run.with_attempts(failures=tuple(map(_redacted_failure, run.attempts.failures))),
        message=run.redacted_message,
        conditions=tuple(changed(each, detail="") for each in run.conditions),
        progress=run.progress and changed(run.progress, detail=""),
    )


def _redacted_failure(failure: Failure) -> Failure:
    if (diagnosis := failure.diagnosis) is not None:
        message = changed(diagnosis, evidence=diagnosis.evidence and WITHHELD).message
        return changed(failure, message=message, diagnosis=changed(diagnosis, evidence=""))
    # The message of a lost placement is only the summary of its cause.
    return failure if failure.outcome is Outcome.LOST else changed(failure, message=WITHHELD)


def mask_image_digest(spec: TaskSpec, digest: str) -> str:
    """Mask an image digest, which would identify a public image. A second call unmasks it."""
    if spec.payload is None or not digest:
        return digest
    mask = int.from_bytes(_mac(spec.payload.salt, "image"))
    return f"sha256:{int(digest.removeprefix('sha256:'), 16) ^ mask:064x}"


def proof_salt(run: RegionRank) -> str:
    """Return the secret that keeps the federation from guessing results from proofs and digests."""
    ref = run.spec.payload
    return "" if ref is None else _mac(ref.salt, "handover").hex()


def _mac(salt: str, text: str) -> bytes:
    return hmac.digest(salt.encode(), text.encode(), "sha256")
