"""An audit entry records fields that exist, and no secret."""

import importlib
import pkgutil

from google.protobuf.descriptor import MethodDescriptor

import intertie.api
from serverlib.rpc.methods import AUDIT_RULES

SECRETS = (
    "value",
    "token",
    "csr_pem",
    "log_key_proof",
    "body",
    "spec",
    "id_token",
)


def methods() -> dict[str, MethodDescriptor]:
    """Return all unary methods of Intertie's services."""
    found: dict[str, MethodDescriptor] = {}
    for module in pkgutil.walk_packages(intertie.api.__path__, "intertie.api."):
        if module.name.endswith("_service_pb2"):
            for service in importlib.import_module(
                module.name
            ).DESCRIPTOR.services_by_name.values():
                found |= {f"/{service.full_name}/{m.name}": m for m in service.methods}
    return {n: m for n, m in found.items() if not (m.client_streaming or m.server_streaming)}


def test_audit_rules_record_existing_fields_and_no_secrets() -> None:
    for name, action in AUDIT_RULES.items():
        request, answer = methods()[name].input_type, methods()[name].output_type
        assert set(action.details) <= set(request.fields_by_name), name
        assert not {action.subject, action.reason, *action.details} & set(SECRETS), name
        known = {*request.fields_by_name, *answer.fields_by_name}
        assert action.subject in known or action.subject == "name", f"{name}: {action.subject}"
