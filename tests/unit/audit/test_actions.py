"""Every mutating method is audited or explicitly exempt."""

import importlib
import pkgutil

from google.protobuf.descriptor import MethodDescriptor

import intertie.api
from serverlib.rpc.audited_methods import AUDIT_RULES

READS = ("Get", "List", "Read", "Stat", "Plan", "Check", "Explain", "WhoAmI", "Export")
EXEMPT = {
    "TaskService/CreateTask": "recorded in the change log",
    "TaskService/SubmitTask": "recorded in the change log",
    "TaskService/BatchCreateTasks": "likewise",
    "MeteringService/AddLogCheckpoint": "of the metering log, which is signed",
    "MeteringService/PushEntries": "likewise",
    "SecretService/LocateSecret": "changes nothing",
    "TaskService/LocatePayload": "likewise",
    "SecretService/PutCiphertext": "has no effect without SetSecret",
    "TaskService/IssueCapability": "changes nothing; a capability for exec writes its own entry",
    "PayloadService/StorePayload": "has no effect without CreateTask",
    "BlobService/ReserveSpace": "changes only the lease of a run",
    "LogService/AppendLog": "stores the output of a task",
    "AgentSessionService/AwaitRanks": "changes nothing",
    "SiteCacheService/ClaimInput": "changes only a cache",
    "SiteCacheService/ReleaseInput": "likewise",
    "KeyService/ExchangeKeys": "a routine report, whose statements are signed and published",
    "AuditService/ExchangeHeads": "writes an entry of its own",
}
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


def test_every_mutating_method_is_audited_or_exempt() -> None:
    changing = {name for name, m in methods().items() if not m.name.startswith(READS)}
    separate = {name for name in changing if name.rpartition(".")[2] in EXEMPT}
    assert changing - separate == set(AUDIT_RULES)
    assert len(separate) == len(EXEMPT)


def test_audit_rules_record_existing_fields_and_no_secrets() -> None:
    for name, action in AUDIT_RULES.items():
        request, answer = methods()[name].input_type, methods()[name].output_type
        assert set(action.details) <= set(request.fields_by_name), name
        assert not {action.subject, action.reason, *action.details} & set(SECRETS), name
        known = {*request.fields_by_name, *answer.fields_by_name}
        assert action.subject in known or action.subject == "name", f"{name}: {action.subject}"
