"""Store secrets: at the federation or, encrypted by the client, at eligible regions (ADR 20)."""

import hashlib
import logging
from collections.abc import Mapping, Sequence

from intertie.api.federation.v1 import secret_service_pb2 as pb
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, invalid
from intertie.identity.sealing import new_key, seal
from intertie.model.gateway import Scope
from intertie.model.secrets import Secret, secret_names, value_error
from intertie.model.spec import Placement, Residency, TaskSpec
from intertie.model.validate import validate
from intertie.model.validate.run import secret_name_error
from intertie.rules.residency import constraints_of
from intertie.rules.residency.trust import ANYWHERE
from intertie.sdk.connection import Connection
from intertie.wire.secrets import PLACEMENT, RESIDENCY, SECRET_INFO

COPIES = 2
"""Number of regions that store a restricted value, so that tasks survive the loss of one."""
SHORT_VALUE_CHARS = 8
"""A shorter value is likely to occur in a log by chance."""

_log = logging.getLogger("intertie.files")


async def set_secret(
    connection: Connection,
    parent: str,
    name: str,
    value: str,
    within: Sequence[str],
    shared: bool,
) -> Secret:
    """Store a secret of the project. See `Client.set_secret`."""
    request = _request(parent, name, value)
    request.shared = shared
    request.within.extend(within)
    regions = await _locate(connection, parent, Residency(within=tuple(within)))
    return await _store(connection, request, regions)


async def attach_secrets(
    connection: Connection, parent: str, spec: TaskSpec, values: Mapping[str, str], request_id: str
) -> TaskSpec:
    """Store values for one submission, and return the spec that refers to them."""
    if connection.is_in_run:
        remedy = f"To pass on its own, use --set 'run.secrets=[{', '.join(values)}]'."
        raise invalid("--secret", "a run cannot store secrets", remedy=remedy)
    requests = [_request(parent, name, value) for name, value in values.items()]
    # Derived from the request ID, so that a repeated submission has the same spec.
    scope = hashlib.sha256(f"{request_id}/{spec.residency}".encode()).hexdigest()[:32]
    added = [name for name in values if name not in secret_names(spec.run)]
    names = (*spec.run.secrets, *added)
    spec = changed(spec, run=changed(spec.run, secrets=names, secret_scope=scope))
    validate(spec, packed=False)
    is_restricted = constraints_of(spec).is_restricted
    regions = (
        await _locate(connection, parent, spec.residency, spec.placement) if is_restricted else ()
    )
    for request in requests:
        request.scope = scope
        request.residency.CopyFrom(RESIDENCY.to_pb(spec.residency))
        request.placement.CopyFrom(PLACEMENT.to_pb(spec.placement))
        await _store(connection, request, regions)
    return spec


def _request(parent: str, name: str, value: str) -> pb.SetSecretRequest:
    if problem := secret_name_error(name):
        raise invalid("name of the secret", problem)
    data = value.encode(errors="surrogatepass")
    if problem := value_error(data):
        raise invalid(f"value of {name}", problem)
    if len(value.strip()) < SHORT_VALUE_CHARS:
        _log.warning(
            "the value of %s has fewer than %d characters. Logs will show *** wherever the same "
            "text occurs, and files that contain it are kept only if `outputs` lists them. "
            "If it is not confidential, set it in run.env instead.",
            name,
            SHORT_VALUE_CHARS,
        )
    return pb.SetSecretRequest(parent=parent, secret=name, value=data)


async def _locate(
    connection: Connection, parent: str, residency: Residency, placement: Placement = ANYWHERE
) -> Sequence[str]:
    request = pb.LocateSecretRequest(
        parent=parent, residency=RESIDENCY.to_pb(residency), placement=PLACEMENT.to_pb(placement)
    )
    return list((await connection.unary(SecretServiceStub, "LocateSecret", request)).regions)


async def _store(
    connection: Connection, request: pb.SetSecretRequest, regions: Sequence[str]
) -> Secret:
    if regions:
        key, request.version = new_key(), new_key().hex()[:32]
        ciphertext, request.value = seal(key, request.value, request.version), key
        put = pb.PutCiphertextRequest(
            parent=request.parent, version=request.version, ciphertext=ciphertext
        )
        for region in regions:
            gateway = connection.gateway(region, Scope.SECRETS, request.parent)
            try:
                await gateway.unary(SecretServiceStub, "PutCiphertext", put)
            except IntertieError as exc:
                if region == regions[-1] and not request.regions:
                    raise
                _log.warning("%s is not stored at %s: %s", request.secret, region, exc.message)
                continue
            request.regions.append(region)
            if len(request.regions) == COPIES:
                break
    return SECRET_INFO.from_pb(await connection.unary(SecretServiceStub, "SetSecret", request))
