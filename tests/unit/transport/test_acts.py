"""Every method that changes something is an act for the audit log, or has a reason not to be."""

import importlib
import pkgutil

from google.protobuf.descriptor import MethodDescriptor

import intertie.api
from intertie.audit.actions import AUDIT_RULES

READS = ("Get", "List", "Read", "Stat", "Plan", "Check", "Explain", "Rehearse", "WhoAmI", "Export")
NO_ACTS = {
    "TaskService/CreateTask": "in the log of changes, with who did it",
    "TaskService/BatchCreateTasks": "likewise",
    "MeteringService/AddLogCheckpoint": "of the metering log, which is signed",
    "MeteringService/PushEntries": "likewise",
    "AuditService/ExchangeHeads": "writes an entry of its own",
}
SECRETS = ("token", "csr_pem", "log_key_proof", "submitter_signature", "body", "spec")


def methods() -> dict[str, MethodDescriptor]:
    """All unary methods of our own services."""
    found: dict[str, MethodDescriptor] = {}
    for module in pkgutil.walk_packages(intertie.api.__path__, "intertie.api."):
        if module.name.endswith("_service_pb2"):
            for service in importlib.import_module(
                module.name
            ).DESCRIPTOR.services_by_name.values():
                found |= {f"/{service.full_name}/{m.name}": m for m in service.methods}
    return {n: m for n, m in found.items() if not (m.client_streaming or m.server_streaming)}


def test_every_unary_method_reads_or_is_an_act_or_says_why_not() -> None:
    changing = {name for name, m in methods().items() if not m.name.startswith(READS)}
    apart = {name for name in changing if name.rpartition(".")[2] in NO_ACTS}
    assert changing - apart == set(AUDIT_RULES)
    assert len(apart) == len(NO_ACTS)


def test_acts_keep_fields_that_exist_and_no_secret() -> None:
    for name, act in AUDIT_RULES.items():
        request, answer = methods()[name].input_type, methods()[name].output_type
        assert set(act.details) <= set(request.fields_by_name), name
        assert not {act.subject, act.reason, *act.details} & set(SECRETS), name
        known = {*request.fields_by_name, *answer.fields_by_name}
        assert act.subject in known or act.subject == "name", f"{name}: {act.subject}"
