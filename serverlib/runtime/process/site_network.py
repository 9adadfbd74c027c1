"""Apply the `[network]` table to all outbound connections of this process."""

import os
from pathlib import Path

from intertie.base.system_trust import write_trusted_cas
from intertie.identity.files import file_error
from intertie.model.site_network import SiteNetwork, proxy_variables
from intertie.transport.proxy import bypassed_in_environment


def use_site_network(network: SiteNetwork, state_dir: Path | None) -> None:
    """Set the variables that gRPC channels, httpx and obstore read.

    The CAs need a file in `state_dir`. Raises CONFIG_INVALID if it cannot be written.
    """
    if network.proxy:
        direct = (*network.no_proxy, *bypassed_in_environment())
        os.environ.update(proxy_variables(network.proxy, direct))
    if network.ca_pem and state_dir is not None:
        bundle = state_dir.absolute() / "trusted-cas.pem"
        try:
            state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_trusted_cas(bundle, network.ca_pem)
        except OSError as exc:
            raise file_error(
                bundle, f"cannot be written: {exc.strerror}", "Check state_dir."
            ) from None
        os.environ["SSL_CERT_FILE"] = str(bundle)
