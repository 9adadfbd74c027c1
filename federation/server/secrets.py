"""The federation's SecretService (docs/tasks/secrets.md, ADR 20)."""

import asyncio
from collections.abc import AsyncIterator, Sequence

from federation.domain.deletions import SECRET, TASK_SECRETS
from federation.domain.effects import GLOBAL_SHARD
from federation.domain.events import ChangeSecrets
from federation.domain.tasks.provenance import consent_error
from federation.domain.tasks.residency_checks import check_against
from federation.server.ownership import (
    member_name,
    require_owner,
)
from federation.server.policy.ingress import Ingress
from federation.server.task.reader import TaskReader, not_found, parse_project
from intertie.api.federation.v1 import secret_service_pb2 as pb
from intertie.api.federation.v1 import secret_service_pb2_grpc as pb_grpc
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.sealing import KEY_BYTES, seal, unseal
from intertie.model import secrets as rules
from intertie.model.jurisdiction import covering
from intertie.model.names import TaskName
from intertie.model.secrets import Secret, StoredSecret, secret_key, secret_names
from intertie.model.spec import Placement, Residency, RunSpec, TaskSpec
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.model.validate import limits, validate
from intertie.model.validate.run import secret_name_error
from intertie.rules.residency import build_constraints, day_of, decide
from intertie.rules.residency.trust import ANYWHERE, with_project_residency
from intertie.wire.secrets import PLACEMENT, RESIDENCY, SECRET_INFO
from serverlib.model.preparations import is_staging_secret
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop

UNUSED_MS = 86_400_000
"""How long the values of `submit --secret` wait for their task, whose upload may be slow."""
_PAGE = 1_000

_decode = decoder(StoredSecret)


class Secrets(pb_grpc.SecretServiceServicer):
    """Implements SecretService, and checks the secrets that a submitted task names.

    Args:
        commit_loop: Commits changes.
        tasks: Finds the run that asks for secrets.
        ingress: Has the residency policy, and decides whether the replicas may store a value.
        key: Encrypts the stored values.
        clock: Timestamps changes.
    """

    def __init__(
        self, commit_loop: CommitLoop, tasks: TaskReader, ingress: Ingress, key: bytes, clock: Clock
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._ingress = ingress
        self._key = key
        self._clock = clock
        self._changing = asyncio.Lock()
        self._submitted_bytes: dict[str, int] = {}
        """By project. Deletions are not subtracted, so the values are upper bounds."""

    async def SetSecret(self, request: pb.SetSecretRequest, context: Context) -> pb.Secret:
        project = parse_project(request.parent)
        _check_set_request(request)
        spec = self._bounds(project, Residency(within=tuple(request.within)))
        if not request.regions:
            await self._check_federation(project, spec, ANYWHERE)
        elif outside := set(request.regions) - set(self._eligible(project, spec.residency)):
            raise invalid("regions", f"{min(outside)[:60]!r} is not an eligible region")
        secret = Secret(
            name=request.secret,
            within=tuple(request.within),
            regions=tuple(dict.fromkeys(request.regions)),
            updated_ms=self._clock.now().utc_ms,
            updated_by=str(caller()),
            shared=request.shared,
        )
        key = secret_key(
            project, "" if request.shared else caller().name, request.scope, secret.name
        )
        stored = StoredSecret(
            project=project,
            scope=request.scope,
            user=caller().name,
            secret=secret,
            version=request.version,
            sealed=seal(self._key, request.value, key),
        )
        if request.regions:
            stored = self._with_bounds(stored, request)
        async with self._changing:
            before = await self._get(key)
            if before is not None:
                self._require_owner(before)
                stored = changed(stored, user=before.user)
            if request.scope:
                await self._reserve(stored)
            elif before is None:
                await self._check_quota(project)
            is_replaced = before is not None and before.version != stored.version
            await self._change(stored, [before] if before and is_replaced else [])
        return SECRET_INFO.to_pb(secret)

    def _with_bounds(self, stored: StoredSecret, request: pb.SetSecretRequest) -> StoredSecret:
        """Add the limits on where a leaving region may hand the ciphertext over to."""
        residency = RESIDENCY.from_pb(request.residency)
        residency = changed(residency, within=stored.secret.within or residency.within)
        spec = self._bounds(stored.project, residency, PLACEMENT.from_pb(request.placement))
        if not build_constraints(spec.residency).is_restricted:
            countries = {self._ingress.regions()[id_].partition("/")[0] for id_ in request.regions}
            spec = changed(spec, residency=Residency(within=tuple(sorted(countries))))
        return changed(stored, residency=spec.residency, placement=spec.placement)

    async def ListSecrets(
        self, request: pb.ListSecretsRequest, context: Context
    ) -> pb.ListSecretsResponse:
        listed = self._list(parse_project(request.parent))
        user = member_name(caller())
        usable = [each.secret async for each in listed if each.secret.shared or each.user == user]
        usable.sort(key=lambda secret: secret.name)
        return pb.ListSecretsResponse(secrets=map(SECRET_INFO.to_pb, usable))

    async def DeleteSecret(self, request: pb.DeleteSecretRequest, context: Context) -> pb.Secret:
        project = parse_project(request.parent)
        if problem := secret_name_error(request.secret):
            raise invalid("secret", problem)
        async with self._changing:
            user = "" if request.shared else member_name(caller())
            stored = None
            if user is not None:
                stored = await self._get(secret_key(project, user, "", request.secret))
            if stored is None:
                kind = "is shared" if request.shared else "is your own"
                message = f"Project {project} has no secret {request.secret} that {kind}."
                remedy = "See `intertie secret list`. A shared secret needs --shared."
                raise error(Reason.NOT_FOUND, message, remedy=remedy)
            self._require_owner(stored)
            await self._change(None, [stored])
        return SECRET_INFO.to_pb(stored.secret)

    async def LocateSecret(
        self, request: pb.LocateSecretRequest, context: Context
    ) -> pb.LocateSecretResponse:
        project, placement = parse_project(request.parent), PLACEMENT.from_pb(request.placement)
        spec = self._bounds(project, RESIDENCY.from_pb(request.residency))
        if not build_constraints(spec.residency).is_restricted:
            return pb.LocateSecretResponse()
        regions = self._gateways(project, spec.residency, placement)
        if all(map(self._ingress.is_gateway_down, regions)):
            try:
                await self._check_federation(project, spec, placement)
                return pb.LocateSecretResponse()
            except IntertieError as exc:
                # A client may reach a gateway that the federation cannot.
                if exc.reason is not Reason.RESIDENCY_VIOLATION or not regions:
                    raise
        regions.sort(key=lambda id_: not self._tasks.core.fleet.session_of(id_))
        return pb.LocateSecretResponse(regions=regions)

    async def GetRunSecrets(
        self, request: pb.GetRunSecretsRequest, context: Context
    ) -> pb.GetRunSecretsResponse:
        name, region = TaskName.parse(request.task, "task"), caller().region or ""
        task = await self._tasks.get(name)
        run = None if task.is_final or request.for_preparation else task.run_at(region)
        is_run = run is not None and run.n == request.run and run.state is not RunState.ENDED
        preparations = self._tasks.core.preparations
        is_preparation = request.for_preparation and preparations.is_active(task.id, region)
        if not (is_run or is_preparation) or task.spec is None:
            raise not_found(name)
        self._tasks.check_trusted(task.project, region)
        secrets = await self._of_task(task.project, task.user, task.spec)
        if problem := self._tasks.core.members.approval_error(task):
            # A restarted agent asks again for the values that a started run already has.
            known_until_ms = 0
            if run is not None and is_run and run.state in (RunState.RUNNING, RunState.STOPPING):
                known_until_ms = run.assigned_ms
            if any(each.secret.updated_ms > known_until_ms for each in secrets):
                raise problem
        if run is not None and is_run:  # A preparation executes nothing from the checkpoint.
            self._check_writers(task.spec, secrets, run.inherited_writers, task.id)
        response = pb.GetRunSecretsResponse()
        for stored in secrets:
            secret = stored.secret
            if is_preparation and not is_staging_secret(secret.name, task.spec):
                continue
            # The secret or the policy may have changed since the task was submitted.
            if secret.within and not self._is_within(Residency(within=secret.within), region):
                raise _outside_error(secret, f"{region} is not")
            value = unseal(self._key, stored.sealed, stored.key)
            if value is None:
                raise error(
                    Reason.WRONG_STATE,
                    f"Secret {secret.name} cannot be decrypted with the federation's secret.key.",
                    remedy="Set it again, or ask an administrator to restore the key.",
                )
            response.secrets.add(
                name=secret.name, value=value, regions=secret.regions, version=stored.version
            )
        return response

    async def admit(self, project: str, spec: TaskSpec) -> TaskSpec:
        """Return the caller's spec, with `placement.only` narrowed to where its secrets may go.

        Raises:
            IntertieError: INVALID_FIELD for a missing secret; RESIDENCY_VIOLATION if no region is
                left.
        """
        for stored in await self._of_task(project, member_name(caller()) or "", spec):
            within, areas = stored.secret.within, spec.residency.within
            # A needless list would also exclude the regions that join later.
            if not within or (areas and all(covering(within, area) for area in areas)):
                continue
            placement, bounds = spec.placement, Residency(within=within)
            only = [
                id_
                for id_ in self._eligible(project, spec.residency, placement)
                if self._is_within(bounds, id_)
            ][: limits.MAX_LIST]
            if not only:
                raise _outside_error(stored.secret, "no region that the task may use is")
            prefer = tuple(id_ for id_ in placement.prefer if id_ in only)
            spill_after = placement.spill_after if prefer else 0
            narrowed = changed(placement, only=tuple(only), prefer=prefer, spill_after=spill_after)
            spec = changed(spec, placement=narrowed)
        return spec

    async def check_writers(self, task: Task) -> None:
        """Raise CONSENT_REQUIRED if a writer of a task's checkpoint may not have its secrets."""
        if task.spec is not None and task.writers:
            secrets = await self._of_task(task.project, task.user, task.spec)
            self._check_writers(task.spec, secrets, task.writers, task.id)

    def _check_writers(
        self, spec: TaskSpec, secrets: Sequence[StoredSecret], writers: Sequence[str], task_id: str
    ) -> None:
        def refusal(region: str) -> str:
            for stored in secrets:
                # A value that was submitted with a task has that task's residency.
                bounds = spec.residency if stored.scope else Residency(within=stored.secret.within)
                if not self._is_within(bounds, region):
                    return f"{region} may not receive the secret {stored.secret.name}"
            return ""

        if problem := consent_error(spec, writers, refusal, task_id):
            raise problem

    async def of_scope(self, project: str, user: str, scope: str) -> list[StoredSecret]:
        """Return the secrets that were submitted with a task."""
        if not scope:
            return []
        prefix = secret_key(project, user, scope, "")
        return [stored async for stored in self._list(TASK_SECRETS, prefix, f"{prefix}~")]

    async def delete_personal(self, project: str, user: str) -> None:
        """Delete the secrets that a user has stored and not shared."""
        prefix = secret_key(project, user, "", "")
        await self._change(None, [each async for each in self._list(project, prefix, f"{prefix}~")])

    async def sweep(self) -> int:
        """Delete the secrets of tasks that were purged or never created. Return their number."""
        before_ms = self._clock.now().utc_ms - UNUSED_MS
        old = [s async for s in self._list(TASK_SECRETS) if s.secret.updated_ms < before_ms]
        used = {
            (project, task.user, spec.run.secret_scope)
            for project in {stored.project for stored in old}
            async for task, spec in self._tasks.specs(project)
        }
        unused = [each for each in old if (each.project, each.user, each.scope) not in used]
        for stored in unused:
            await self._change(None, [stored])
        return len(unused)

    async def _check_federation(self, project: str, spec: TaskSpec, placement: Placement) -> None:
        """Raise RESIDENCY_VIOLATION unless the federation may store a value with these bounds."""
        try:
            await self._ingress.check(project, spec, eligible=())
        except IntertieError as exc:
            problem = "no permitted region in its area has a gateway"
            remedy = "Ask an operator there to set `gateway.listen`, or allow a larger area."
            if self._gateways(project, spec.residency, placement):
                problem = "it must stay in its area"
                remedy = "Encrypt it, and call PutCiphertext at a region that LocateSecret returns."
            raise error(
                Reason.RESIDENCY_VIOLATION,
                f"The secret cannot be stored: {problem}, "
                "and the federation is not known to be in that area.",
                remedy=remedy,
            ) from exc

    def _gateways(self, project: str, residency: Residency, placement: Placement) -> list[str]:
        records, regions = self._tasks.core.registry.records, self._tasks.core.copies.regions
        eligible = self._eligible(project, residency, placement)
        return [id_ for id_ in eligible if records[id_].gateway and regions.stays(id_)]

    def _bounds(
        self, project: str, residency: Residency, placement: Placement = ANYWHERE
    ) -> TaskSpec:
        """Validate the bounds of a secret, and return them as a spec, within the project's."""
        spec = TaskSpec(run=RunSpec(command=("-",)), residency=residency, placement=placement)
        validate(spec)
        check_against(self._ingress.policy(), spec)
        trust = self._tasks.core.projects.trust(project)
        return with_project_residency(spec, trust, self._ingress.policy())

    def _eligible(
        self, project: str, residency: Residency, placement: Placement = ANYWHERE
    ) -> list[str]:
        core = self._tasks.core
        return sorted(
            record.id
            for record in core.registry.records.values()
            if not core.copies.regions.is_gone(record.id)
            and not core.router.refusal(project, record.id, placement)
            and self._is_within(residency, record.id)
        )

    def _require_owner(self, stored: StoredSecret) -> None:
        name = f"projects/{stored.project}/secrets/{stored.secret.name}"
        require_owner(self._tasks, caller(), name, stored.user)

    def _is_within(self, residency: Residency, region: str) -> bool:
        path, day = self._ingress.regions().get(region, ""), day_of(self._clock.now().utc_ms)
        return decide(self._ingress.policy(), build_constraints(residency), path, day).allowed

    async def _of_task(self, project: str, user: str, spec: TaskSpec) -> list[StoredSecret]:
        scope = spec.run.secret_scope
        return [await self._find(project, user, scope, name) for name in secret_names(spec.run)]

    async def _find(self, project: str, user: str, scope: str, name: str) -> StoredSecret:
        for each in dict.fromkeys(((user, scope), (user, ""), ("", ""))):
            if stored := await self._get(secret_key(project, *each, name)):
                return stored
        raise invalid(
            "run.secrets",
            f"project {project} has no secret {name} that is your own or shared",
            remedy=f"Store it with `intertie secret set {name}`, or export it and submit with "
            f"`--secret {name}`. Colleagues and service accounts need one set with --shared.",
        )

    async def _get(self, key: str) -> StoredSecret | None:
        body = await self._commit_loop.store.get(GLOBAL_SHARD, SECRET, key)
        return None if body is None else _decode(body)

    async def _list(
        self, listed: str, after: str = "", before: str = ""
    ) -> AsyncIterator[StoredSecret]:
        store = self._commit_loop.store
        while rows := await store.list_rows(
            SECRET, listed, after=after, before=before, limit=_PAGE
        ):
            for row in rows:
                yield _decode(row.body)
            after = rows[-1].ord

    async def _check_quota(self, project: str) -> None:
        limit = rules.MAX_SECRETS_PER_PROJECT
        if len(await self._commit_loop.store.list_rows(SECRET, project, limit=limit)) >= limit:
            message = f"Project {project} has reached the limit of {limit} secrets."
            raise error(Reason.QUOTA_EXCEEDED, message, remedy="Delete some first.")

    async def _reserve(self, new: StoredSecret) -> None:
        """Count a value of `submit --secret` against its project's limit. Raises QUOTA_EXCEEDED."""
        project, limit = new.project, rules.MAX_SUBMITTED_BYTES
        used = self._submitted_bytes.get(project, limit) + _cost(new)
        if used > limit:
            others = self._list(TASK_SECRETS, f"{project}/", f"{project}/~")
            used = _cost(new) + sum([_cost(each) async for each in others if each.key != new.key])
        if used > limit:
            message = f"Project {project} has reached its {limit >> 20} MiB for --secret values."
            remedy = "Delete old tasks, or store the value once with `intertie secret set`."
            raise error(Reason.QUOTA_EXCEEDED, message, remedy=remedy)
        self._submitted_bytes[project] = used

    async def _change(self, put: StoredSecret | None, remove: Sequence[StoredSecret]) -> None:
        await self._commit_loop.call(
            lambda id_: ChangeSecrets(correlation_id=id_, put=put, remove=tuple(remove))
        )


def _cost(stored: StoredSecret) -> int:
    return max(len(stored.sealed), rules.MIN_COST_BYTES)


def _check_set_request(request: pb.SetSecretRequest) -> None:
    if problem := secret_name_error(request.secret):
        raise invalid("secret", problem)
    if request.scope and request.shared:
        raise invalid("shared", "cannot be combined with scope")
    if request.scope and not rules.OPAQUE_ID.fullmatch(request.scope):
        raise invalid("scope", "must be 32 hex digits")
    if not request.regions:
        if problem := rules.value_error(request.value):
            raise invalid("value", problem)
    elif len(request.value) != KEY_BYTES or not rules.OPAQUE_ID.fullmatch(request.version):
        raise invalid("regions", f"needs a key of {KEY_BYTES} bytes and a version of 32 hex digits")


def _outside_error(secret: Secret, what: str) -> IntertieError:
    return error(
        Reason.RESIDENCY_VIOLATION,
        f"Secret {secret.name} must stay within {', '.join(secret.within)}, but {what} there.",
        remedy="Change the task's residency or placement, or set the secret with another --within.",
    )
