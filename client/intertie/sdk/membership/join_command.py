"""The command line that uses a join token."""

from intertie.identity.join_string import Purpose
from intertie.sdk.membership.values import JoinToken


def join_command(token: JoinToken) -> str:
    """Return the `intertie join` command for a token."""
    endpoint = "" if token.endpoints else " --endpoint HOST:PORT"
    extra_options = {
        Purpose.REGION: " --dir DIR --jurisdiction CC/CC-XX/site",
        Purpose.NODE: " --dir DIR --node ID",
    }.get(token.purpose, "")
    return f"intertie join {token.token}{endpoint}{extra_options}"
