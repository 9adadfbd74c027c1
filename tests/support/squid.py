"""Squid with the access rules that Debian ships, and a password."""

from pathlib import Path

PASSWORD = "s3cret"
LOGIN = f"campus:{PASSWORD}%40x"
"""As in a URL. The password has a character that must be encoded."""


def squid_config(listen: str) -> str:
    """Return the stock configuration, in which only the site's own rules are filled in."""
    own = f"""
auth_param basic program /bin/sed -u -e s/^campus.{PASSWORD}.*x$/OK/ -e t -e s/.*/ERR/
acl members proxy_auth REQUIRED
http_access deny !members
http_access allow members
pid_filename none
access_log none
cache_log /dev/null
cache deny all
netdb_filename none
pinger_enable off
max_filedescriptors 1024
shutdown_lifetime 0 seconds
"""
    stock = Path("/etc/squid/squid.conf").read_text()
    stock = stock.replace("\ninclude /etc/squid/conf.d/*.conf\n", own)
    return stock.replace("\nhttp_port 3128\n", f"\nhttp_port {listen}\n")
