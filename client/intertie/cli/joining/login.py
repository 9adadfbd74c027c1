"""`intertie login` and `intertie auth logout`."""

import os
import sys
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from cryptography import x509

from intertie.cli.clients import call_api, open_admin
from intertie.cli.options import Format, GlobalOptions, Output
from intertie.cli.printing import print_lines, print_result, print_structured
from intertie.errors import invalid
from intertie.identity.authority import root_pin
from intertie.identity.load import CREDENTIAL_VARIABLE, load, read_join_endpoints
from intertie.identity.serials import credential_of
from intertie.model.lists import parse_ids
from intertie.sdk.contexts import config_path, load_contexts
from intertie.sdk.membership.identity_files import write_context, write_leaf
from intertie.sdk.membership.login import LoginClient


def login(
    ctx: typer.Context,
    endpoint: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            help="The federation's join port, or several with commas. Default: as last time.",
        ),
    ] = "",
    pin: Annotated[
        str, typer.Option(help="Pin of the root CA, from `intertie admin ca show`.")
    ] = "",
    role: Annotated[
        str,
        typer.Option(help="project/ID, billing-reader, billing or admin. Default: the lowest."),
    ] = "",
    no_browser: Annotated[
        bool, typer.Option("--no-browser", help="Use a browser elsewhere. The default over SSH.")
    ] = False,
    port: Annotated[
        int, typer.Option(min=0, max=65_535, help="Redirect port, if the provider fixes it.")
    ] = 0,
    id_token: Annotated[
        typer.FileText | None,
        typer.Option(metavar="FILE", help="Use the ID token in this file, or - for stdin."),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Log in with your organization's OpenID Connect provider, and switch to that identity.

    Example: intertie login --endpoint fed.example.net:7444 --pin sha256:9f2c...
    """
    from intertie.cli.joining.oidc import get_id_token  # slow to import

    endpoints, pin = list(parse_ids(endpoint, "--endpoint")), pin.removeprefix("sha256:")
    if not endpoint and not pin:
        endpoints, pin, last_role = _last_login(ctx)
        role = role or last_role
    if not pin or not all(endpoints):
        remedy = (
            "Ask an administrator for the join port and the output of `intertie admin ca show`."
        )
        raise invalid("--endpoint", "and --pin are required for the first login.", remedy=remedy)
    client = LoginClient(endpoints, pin)
    interactive = partial(get_id_token, browser=not no_browser and _has_browser(), port=port)
    issued = client.login((lambda *_: id_token.read().strip()) if id_token else interactive, role)
    role = _role_of(issued.subject)
    name = f"{role.rpartition('/')[2]}-{pin[:8]}"
    directory = config_path().parent / "identities" / f"login-{role.replace('/', '-')}-{pin[:8]}"
    write_leaf(directory, client.key, issued.credentials)
    messages = write_context(name, directory, issued.federation)
    if output.is_structured:
        fields = {"subject": issued.subject, "credential": issued.credential, "context": name}
        print_structured({**fields, "user": issued.user, "roles": list(issued.roles)}, output)
        return
    others = [f"also available: --role {other}" for other in issued.roles if other != role]
    print_lines([f"{issued.user} logged in as {issued.subject}", *messages, *others])


def logout(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Revoke the credential of the current context, with all its certificates.

    Example: intertie auth logout
    """
    client = open_admin(ctx)
    id_ = credential_of(client.connection.identity.current.identity.serial)
    if not id_ or id_ in os.environ.get(CREDENTIAL_VARIABLE, ""):
        remedy = "Use intertie admin identity revoke, or intertie auth credential revoke."
        raise invalid("context", "is not from `intertie login` or a user's token.", remedy=remedy)
    revoked = call_api(client, lambda client: client.revoke_credential(id_, "logged out"))
    print_result({"subject": revoked.subject}, output, [f"logged out {revoked.subject}"])


def _last_login(ctx: typer.Context) -> tuple[list[str], str, str]:
    """Return the join ports, the root's pin and the role of the selected context."""
    contexts, options = load_contexts(missing_ok=True), ctx.find_object(GlobalOptions)
    context = contexts.by_name.get((options and options.context) or contexts.current)
    if context is None or context.region is not None:
        return [], "", ""
    path = Path(context.identity).expanduser()
    own, endpoints = load(path, context.trust_domain), read_join_endpoints(path)
    pin = root_pin(x509.load_pem_x509_certificate(own.trust_pem)) if endpoints else ""
    return endpoints, pin, _role_of(str(own.identity))


def _role_of(subject: str) -> str:
    return "/".join(subject.split("/")[3:-1])


def _has_browser() -> bool:
    if any(os.environ.get(name) for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY")):
        return True
    return sys.platform != "linux" and "SSH_CONNECTION" not in os.environ
