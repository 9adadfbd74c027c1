"""Store and delete secrets, and record what regions must delete.

A `Deletion` is written in the same commit as the change that causes it, and stays until its region
confirms it. A region that is unreachable therefore deletes the data when it reconnects.
"""

from collections.abc import Iterable

from federation.domain.effects import GLOBAL_SHARD, EffectBuffer
from federation.domain.events import ChangeSecrets
from intertie.model.federation_session import DataDeleted, DeleteData
from intertie.model.secrets import StoredSecret
from intertie.runtime.effects import Write
from intertie.values import Value

SECRET = "secret"  # noqa: S105 - the name of a row kind
"""Row kind of secrets. They are listed by project, or under `TASK_SECRETS` if they have a scope."""
TASK_SECRETS = "*"
DELETION = "deletion"


class Deletion(Value, frozen=True, kw_only=True):
    """A request that a region has not confirmed yet."""

    region: str
    request: DeleteData


def change_secrets(event: ChangeSecrets, effects: EffectBuffer) -> None:
    """Delete secrets, then store one."""
    erase_secrets(event.remove, effects)
    if (stored := event.put) is not None:
        listed = TASK_SECRETS if stored.scope else stored.project
        effects.emit(Write(GLOBAL_SHARD, SECRET, stored.key, stored, listed, stored.key))
    effects.reply(event.correlation_id, None)


def erase_secrets(secrets: Iterable[StoredSecret], effects: EffectBuffer) -> None:
    """Delete secrets, and have regions delete their ciphertexts."""
    for stored in secrets:
        effects.erase_global(SECRET, stored.key)
        request = DeleteData(
            id=f"{stored.project}/{stored.version}",
            project=stored.project,
            secret_versions=(stored.version,),
        )
        for region in stored.secret.regions:
            request_deletion(region, request, effects)


def request_deletion(region: str, request: DeleteData, effects: EffectBuffer) -> None:
    """Store a request for a region, and send it if the region is connected."""
    deletion = Deletion(region=region, request=request)
    effects.write_global(DELETION, f"{region}/{request.id}", deletion)
    effects.send(region, request)


def confirm_deletion(region: str, message: DataDeleted, effects: EffectBuffer) -> None:
    """Remove a request that its region has carried out."""
    effects.erase_global(DELETION, f"{region}/{message.id}")
