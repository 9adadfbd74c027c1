"""Secrets: their limits, and the description that users can list. See docs/tasks/secrets.md."""

import re

from intertie.base.values import Value
from intertie.model.spec import Placement, Residency, RunSpec

MAX_SECRETS_PER_TASK = 32
MAX_SECRETS_PER_PROJECT = 1_000
MAX_VALUE_BYTES = 32 << 10
MAX_SUBMITTED_BYTES = 32 << 20
"""The limit for a project's `submit --secret` values. Each counts as at least `MIN_COST_BYTES`."""
MIN_COST_BYTES = 1 << 10
NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
OPAQUE_ID = re.compile(r"[0-9a-f]{32}")
"""The format of `run.secret_scope` and of the version of a value."""
CREDENTIAL_PATHS = (
    *(".env", ".env.local", ".env.development", ".env.production", ".envrc", ".netrc", ".pypirc"),
    *(".git-credentials", ".pgpass", ".s3cfg", ".ssh", "id_rsa", "id_ecdsa", "id_ed25519"),
    *(".gnupg", ".aws", ".azure", ".kube", ".kaggle", "kaggle.json", ".docker/config.json"),
    *(".config/gcloud", ".config/intertie", ".cache/huggingface/token"),
    *(".env.dev", ".env.prod", ".env.staging", ".env.development.local", ".env.production.local"),
    *(".cache/huggingface/stored_tokens", ".huggingface/token", ".modelscope/credentials"),
    *(".config/gh", "rclone.conf", ".ossutilconfig", ".streamlit/secrets.toml"),
)
"""Files and directories that uploads, a task's snapshots and copies from a home leave out."""
INPUT_CREDENTIAL_PATHS = (*CREDENTIAL_PATHS, ".git/config")
"""Colleagues can read an input, so it has these only if its URI names one of them."""


class Secret(Value, frozen=True, kw_only=True):
    """A secret of a project, without its value.

    `within` lists the zones or jurisdictions that the value may go to; empty allows all. `regions`
    store the value, or the federation does if it is empty. `updated_ms` is UTC. Unless it is
    `shared`, only the tasks of the user who set it get it.
    """

    name: str
    within: tuple[str, ...] = ()
    regions: tuple[str, ...] = ()
    updated_ms: int = 0
    updated_by: str = ""
    shared: bool = False


class StoredSecret(Value, frozen=True, kw_only=True):
    """A secret as the federation stores it. `user` owns it; `scope` ties it to a submission.

    `sealed` is the encrypted value. If regions store the value, it is the encrypted key of their
    ciphertext, and `version` identifies that ciphertext. `residency` and `placement` then limit
    the regions that may take it over.
    """

    project: str
    scope: str
    secret: Secret
    sealed: bytes
    version: str = ""
    user: str = ""
    residency: Residency = Residency()
    placement: Placement = Placement()
    copied_to: tuple[str, ...] = ()
    """After a handover has begun, all regions that may have the ciphertext."""

    @property
    def key(self) -> str:
        """The key of the row."""
        user = "" if self.secret.shared else self.user
        return secret_key(self.project, user, self.scope, self.secret.name)


def secret_key(project: str, user: str, scope: str, name: str) -> str:
    """Return the row key of a secret. The `user` of a shared one is empty."""
    return f"{project}/{user}/{scope}/{name}"


def secret_names(run: RunSpec) -> tuple[str, ...]:
    """Return all secrets that a run needs. Only those in `run.secrets` become variables."""
    if not run.image_pull_secret or run.image_pull_secret in run.secrets:
        return run.secrets
    return (*run.secrets, run.image_pull_secret)


def value_error(value: bytes) -> str:
    """Return why a value cannot be a secret, or "" if it can. The text never quotes the value."""
    if not value:
        return "is empty"
    if len(value) > MAX_VALUE_BYTES:
        return f"is longer than {MAX_VALUE_BYTES} bytes"
    try:
        is_text = "\0" not in value.decode()
    except UnicodeDecodeError:
        is_text = False
    return "" if is_text else "is not UTF-8 text without NUL; encode binary data with base64"
