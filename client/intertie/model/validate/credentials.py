"""Refuse credentials in a task's variables, which are stored and shown in clear text.

This is not part of `validate`, which also checks stored tasks whenever they continue. Each way in
calls it for what is new. `run.public_env` overrules the guess. See docs/tasks/secrets.md.
"""

import re
from collections.abc import Iterator

from intertie.model.spec import TaskSpec
from intertie.model.validate.violations import Violations

_CREDENTIAL_NAME = re.compile(
    r"(^|_)(TOKEN|SECRET|PASSWORD|PASSWD|PASSPHRASE|CREDENTIALS?"
    r"|(API|ACCESS|SECRET|PRIVATE|ACCOUNT)_?KEY)$|^PGPASSWORD$",
    re.IGNORECASE,
)
_CREDENTIAL_VALUE = re.compile(
    r"://[^/:@\s]{0,256}:[^/@\s$]{1,256}@"  # a password in a URL
    r"|\b(hf|gh[opsu])_[A-Za-z0-9]{30}|\bgithub_pat_\w{30}|\bsk-(ant|proj)-[\w-]{30}"
    r"|-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----"
)
_TOKENIZER_NAME = re.compile(
    r"(^|_)(BOS|EOS|EOT|PAD|UNK|SEP|CLS|MASK|STOP|START|END|SPECIAL|IMAGE|PLACEHOLDER|PER|MAX)"
    r"_TOKEN$",
    re.IGNORECASE,
)
_HARMLESS_VALUE = re.compile(
    r"|[01]|true|false|yes|no|on|off|none|empty|dummy|unused"
    r"|<[^<>]{1,40}>|\[\w{1,40}\]"  # a token of a language model
    r"|(Bearer )?\$\{\w+(:-)?\}"  # a reference, which can name a secret
    r"|(\$\{\w+\}|[\w./~-])*\.(json|pem|key|txt|ya?ml)|/(etc|run|var|home|tmp)/[\w./-]*",  # a file
    re.IGNORECASE,
)


def check_credentials(spec: TaskSpec, stored: TaskSpec | None = None) -> None:
    """Raise INVALID_FIELD if a variable looks like a credential. The error never quotes a value.

    Args:
        spec: A valid spec.
        stored: The spec that it changes, if any. The variables that it keeps are not refused.
    """
    for _ in credential_steps(spec, stored):
        pass


def credential_steps(spec: TaskSpec, stored: TaskSpec | None = None) -> Iterator[None]:
    """Do the work of `check_credentials` in short steps, between which a server can pause."""
    kept = stored.run.env if stored is not None else {}
    public = set(spec.run.public_env)
    refused: dict[str, str] = {}
    for field, name, value in _variables(spec, is_new=stored is None):
        if name not in public and kept.get(name) != value and is_credential(name, value):
            refused[field] = name[:80]
        yield
    violations = Violations()
    for field, name in refused.items():
        violations.add(
            field,
            "looks like a credential, and would be stored and shown in clear text",
            remedy=f"Remove it, and use `submit --secret {name}`, or `intertie secret set {name}` "
            f"with `run.secrets: [{name}]`. If it is not confidential, list it in run.public_env.",
        )
    violations.raise_if_any()


def _variables(spec: TaskSpec, *, is_new: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the field, name and value of each variable. Only `run.env` can change later."""
    for name, value in spec.run.env.items():
        yield f"run.env.{name[:80]}", name, value
    if not is_new:
        return
    for i, variant in enumerate(spec.run.variants):
        for name, value in variant.env.items():
            yield f"run.variants[{i}].env.{name[:80]}", name, value
    for parameter in spec.matrix:
        for value in parameter.values:
            yield f"matrix.{parameter.name[:80]}", parameter.name, value


def is_credential(name: str, value: str) -> bool:
    """Return whether the name or the value of a variable suggests a credential."""
    if _CREDENTIAL_VALUE.search(value):
        return True
    has_credential_name = _CREDENTIAL_NAME.search(name) and not _TOKENIZER_NAME.search(name)
    return bool(has_credential_name) and not _HARMLESS_VALUE.fullmatch(value)
