"""The line with which a colleague installs the client and joins, on any of their computers."""

from intertie.cli.clients import call_api
from intertie.cli.printing import print_lines, print_notice
from intertie.errors import IntertieError, Reason
from intertie.formats.text import format_time
from intertie.identity.join_string import Purpose, parse_join_string
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.values import JoinToken
from servercli.lab.steps import LabSettings


def invite_colleague(lab: LabSettings, name: str, client: str) -> str:
    """Print and return a colleague's line.

    `client` is the shell command that installs and runs `intertie`.
    """
    option = ""
    try:
        token = _create_token(lab, lab.name, name)
    except IntertieError as exc:
        if exc.reason is not Reason.ALREADY_EXISTS:
            raise
        token = _create_token(lab, lab.admin_context, name, lab.jurisdiction)
        option = f" --context {lab.admin_context}"
        print_notice(f"notice: {token.warning}")
    line = f"echo {token.token} | {client} join -"
    credential = parse_join_string(token.token).credential_id
    print_lines(
        [
            "",
            f"For {name}, to paste into a terminal once, before {format_time(token.expires_ms)}:",
            line,
            "",
            f"To withdraw it: intertie{option} auth credential revoke {credential} --reason leaked",
        ]
    )
    return line


def _create_token(lab: LabSettings, context: str, name: str, location: str = "") -> JoinToken:
    return call_api(
        AdminClient.from_context(context),
        lambda admin: admin.create_token(
            Purpose.CLIENT, project=lab.project, member=name, location=location
        ),
    )
