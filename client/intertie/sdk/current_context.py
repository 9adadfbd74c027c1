"""Select the context of a client: a named one, a service account's, or the current one."""

import os
from pathlib import Path

from intertie.base import lookup
from intertie.errors import Reason, error
from intertie.identity.load import CREDENTIAL_VARIABLE
from intertie.model.names import project_of
from intertie.model.run_identity import NOT_ALLOWED, NOT_ALLOWED_REMEDY, SOCKET_VARIABLE
from intertie.sdk.contexts import VARIABLE, Context, config_path, load_contexts


def select_context(name: str = "", config: Path | None = None) -> Context:
    """Return the named context, or the current context if `name` is empty.

    If INTERTIE_CREDENTIAL is set, its service account replaces the current context. The first use
    on a machine contacts the federation. Otherwise, a run with `allow_submit` uses its own
    identity, unless a context or a file is named.

    Args:
        name: The name of a context.
        config: The configuration file. Defaults to `contexts.config_path()`.

    Raises:
        IntertieError: CONFIG_INVALID if the file is invalid or there is no such context.
    """
    is_chosen = name or config or os.environ.get(VARIABLE) or os.environ.get(CREDENTIAL_VARIABLE)
    if not is_chosen and (task := os.environ.get("INTERTIE_TASK")):
        if socket := os.environ.get(SOCKET_VARIABLE):
            return Context(name="run", endpoint=socket, identity="", project=project_of(task))
        if not lookup.exists(config_path()):
            raise error(Reason.CONFIG_INVALID, NOT_ALLOWED, remedy=NOT_ALLOWED_REMEDY)
    contexts = load_contexts(config)
    if not name and os.environ.get(CREDENTIAL_VARIABLE):
        from intertie.sdk.membership.login import service_account_context  # slow to import

        return service_account_context()
    return contexts.get(name)
