"""Find out whether a server is down. The agent runs this module as a helper (see `outage.py`)."""

import http.client
import sys
import urllib.error
import urllib.request

DOWN = 3
"""The exit code of this module if the URL in its argument is unavailable."""
_TIMEOUT_S = 15


def _is_down(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:  # noqa: S310 - only HTTP
            response.read(1 << 16)
    except urllib.error.HTTPError as exc:
        return exc.code >= 500 or exc.code in (408, 429)
    except OSError, http.client.HTTPException:
        return True
    return False


if __name__ == "__main__":
    sys.exit(DOWN if _is_down(sys.argv[1]) else 0)
